"""Which groups have ``hold``, and what no entry can take from them."""

from __future__ import annotations

import pytest
from support.machine.group_log import MESSAGES, Log

from lanyinglog.errors import BadRequest
from lanyinglog.format.levels import HOLD_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.machine import groups
from lanyinglog.machine.commands import KIND_GROUP, KIND_LEVEL, KIND_TRIM
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.retention import TrimPoint, encode_trim
from lanyinglog.mqtt.protocol.names import group_name

KINDS = [
    pytest.param("billing", ["orders"], "", True, id="a backend's"),
    pytest.param("push.mail", ["orders"], "", True, id="a backend's that is named like the pusher's"),
    pytest.param("webhook.erp", ["orders", "$push.webhook.erp"], "", True, id="a webhook's"),
    pytest.param("billing", ["orders"], "token:shop:anna", False, id="a user's"),
    pytest.param("billing", ["orders"], "anyone", False, id="an anonymous client's"),
    pytest.param("push.tally", ["$push.receipts"], "", False, id="the pusher's own"),
    pytest.param(group_name("s", ("a.>", "a")), ["a.>", "a"], "", False, id="a shared subscription's"),
]


def create(log, name, filters, owner, **options):
    log.give(KIND_GROUP, encode_change("create", name, {"filters": filters, **options}, 1, owner))
    return log.machine.groups.table[name]


@pytest.mark.parametrize(("name", "filters", "owner", "holds"), KINDS)
def test_a_new_group_has_hold_by_default_if_it_is_a_backends(name, filters, owner, holds):
    assert create(Log(), name, filters, owner).settings.hold == holds
    assert not create(Log(), name, filters, owner, hold=False).settings.hold


@pytest.mark.parametrize(("name", "filters", "owner", "holds"), KINDS)
def test_level_17_gives_existing_groups_the_default_and_their_workers_still_join(name, filters, owner, holds):
    log = Log(level=HOLD_SINCE - 1)
    revision = create(log, name, filters, owner).revision
    log.machine.take_checkpoint()
    log.give(KIND_LEVEL, encode_level(HOLD_SINCE, "1.0"))
    group = log.machine.groups.table[name]
    assert (group.settings.hold, group.revision) == (holds, revision)
    assert (name in log.machine.groups.holding, name.encode() in log.machine.groups.changed) == (holds, holds)
    group.check_options(name, {"hold": False})


@pytest.mark.parametrize(("level", "is_trimmed"), [(HOLD_SINCE - 1, True), (HOLD_SINCE, False)])
def test_a_trim_that_was_chosen_before_a_group_began_to_hold_is_refused(level, is_trimmed):
    log = Log(level=level)
    create(log, "late", ["orders"], "", hold=True)
    result = log.give(KIND_TRIM, encode_trim(TrimPoint(3, MESSAGES + 1)))
    assert isinstance(result, Stored if is_trimmed else BadRequest)


def test_a_group_with_hold_forgets_no_dead_letter_and_stops_delivering(monkeypatch):
    monkeypatch.setattr(groups, "LETTERS_MAX", 2)
    log = Log()
    for seq in range(1, 7, 2):
        assert log.group.is_delivering == (seq < 5)
        log.transact(seq, is_dead_letter=True)
        log.transact(seq + 1)
    assert log.group.letters.count == 3
    log.give(KIND_GROUP, encode_change("drop", "g", 0, MESSAGES + 4))
    assert log.group.is_delivering
