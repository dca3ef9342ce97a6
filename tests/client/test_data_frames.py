"""Users and scores as pandas, numpy and databases give them."""

from decimal import Decimal

import numpy
import pandas
import pytest
import trio
from support.ports import dead_address

import lanyinglog.sync
from lanyinglog.client.push.audiences import _scores_by_key
from lanyinglog.errors import BadRequest
from lanyinglog.push.audiences import check_score


@pytest.mark.parametrize("kind", [numpy.float32, numpy.float64, numpy.int64, numpy.uint8, Decimal])
def test_score_may_be_any_real_number(kind):
    (name,) = numpy.array(["anna"])
    plain = 2 if issubclass(kind, numpy.integer) else 2.0
    assert repr(trio.run(_scores_by_key, "vip", {name: kind(2)})) == repr({"vip.anna": plain})


@pytest.mark.parametrize("score", [numpy.float32("nan"), numpy.True_, pandas.NA, Decimal("sNaN"), Decimal("1e999"), 1j])
def test_score_must_be_finite(score):
    with pytest.raises(BadRequest, match="finite number"):
        check_score("anna", score)


def test_whole_frame_replaces_nobody_by_the_names_of_its_columns():
    frame = pandas.DataFrame({"user": ["anna", "ben"]})
    assert list(trio.run(_scores_by_key, "vip", frame["user"])) == ["vip.anna", "vip.ben"]
    with lanyinglog.sync.connect(dead_address(), timeout=20) as client:
        with pytest.raises(BadRequest, match="pass one column"):
            client.audiences.add("vip", frame, replace=True)
        with pytest.raises(TypeError, match="pass one column"):
            client.rooms.replace("lobby", frame)
