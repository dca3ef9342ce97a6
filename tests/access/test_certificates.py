"""A rule binds whoever shows its certificate, and never a node."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from lanyinglog.access.certificates import MARK, MISSING, NOTHING, rule_for
from lanyinglog.access.rights import Rights
from lanyinglog.errors import Forbidden
from lanyinglog.machine.tokens.key import Key
from lanyinglog.net.tls.context import Certificate

OWN, OTHERS = Key(MARK, publish=("own.{sub}.>",)), Key(MARK, publish=("other.{sub}.>", "news"))
HOSTS = ("log1", "10.0.0.2")


def certificate(*names: str, host: str = "client.invalid") -> Certificate:
    kind = "IP Address" if host[0].isdigit() else "DNS"
    return Certificate(names, ((kind, host),), datetime.now(UTC))


NODES = (certificate("n1", host="log1"), certificate("shared", host="10.0.0.2"))


@pytest.mark.parametrize(
    ("shown", "rules", "expected"),
    [
        pytest.param(certificate("till"), {}, MISSING, id="no-rules"),
        pytest.param(certificate("admin"), {"cert:till": OWN}, None, id="admin"),
        pytest.param(certificate("admin"), {"cert:admin": OWN}, OWN, id="admin-with-a-rule"),
        pytest.param(certificate("admin"), {"cert:*": OTHERS}, OTHERS, id="admin-and-others"),
        pytest.param(certificate("admin", "till"), {}, MISSING, id="admin-as-one-of-two-names"),
        pytest.param(certificate("p", host="pusher.invalid"), {}, None, id="a-pusher-without-rules"),
        pytest.param(certificate("p", host="pusher.invalid"), {"cert:*": OTHERS}, None, id="a-pusher"),
        pytest.param(certificate("p", host="pusher.invalid"), {"cert:p": OWN}, OWN, id="a-pusher-with-a-rule"),
        pytest.param(certificate("p", host="pusher.invalid"), {"cert:*": NOTHING}, NOTHING, id="a-pusher-too-early"),
        pytest.param(certificate("p (metrics only)"), {}, NOTHING, id="a-scraper"),
        pytest.param(certificate("p (metrics only)"), {"cert:*": OTHERS}, NOTHING, id="a-scraper-and-others"),
        pytest.param(certificate("till"), {"cert:till": OWN}, OWN, id="its-own"),
        pytest.param(certificate("till"), {"cert:till": OWN, "cert:*": OTHERS}, OWN, id="its-own-comes-first"),
        pytest.param(certificate("till"), {"cert:shop": OWN}, MISSING, id="that-of-another"),
        pytest.param(certificate("till"), {"till": OWN}, MISSING, id="a-key-is-no-rule"),
        pytest.param(certificate("till"), {"cert:shop": OWN, "cert:*": OTHERS}, OTHERS, id="for-all-others"),
        pytest.param(certificate("a.till"), {"cert:till": OWN, "cert:a": OWN}, MISSING, id="dots"),
        pytest.param(certificate("*"), {"cert:till": OWN, "cert:*": OTHERS}, OTHERS, id="a-star"),
        pytest.param(certificate(), {"cert:till": OWN}, MISSING, id="no-name"),
        pytest.param(certificate(), {"cert:*": OTHERS}, OTHERS, id="no-name-and-others"),
        pytest.param(certificate(""), {"cert:*": OTHERS}, OTHERS, id="an-empty-name"),
        pytest.param(certificate("till", "ops"), {"web": OWN}, MISSING, id="two-names-without-rules"),
        pytest.param(certificate("till", "ops"), {"cert:till": OWN, "cert:*": OTHERS}, NOTHING, id="two-names"),
        pytest.param(certificate("ops", "ops"), {"cert:ops": OWN}, NOTHING, id="the-same-name-twice"),
        pytest.param(certificate("n1"), {"cert:*": OTHERS}, OTHERS, id="a-nodes-name-alone"),
        pytest.param(certificate("n1", host="log1"), {"cert:*": OTHERS}, None, id="a-node"),
        pytest.param(certificate("n1", host="log1"), {"cert:n1": OWN, "cert:*": OTHERS}, None, id="a-node-with-a-rule"),
        pytest.param(certificate("n3", host="log3"), {"cert:*": OTHERS}, OTHERS, id="no-member"),
        pytest.param(certificate("renewed", host="10.0.0.2"), {"cert:*": OTHERS}, None, id="a-node-with-a-new-name"),
        pytest.param(certificate("n1", "n2", host="log1"), {"cert:*": OTHERS}, None, id="a-node-with-two-names"),
        pytest.param(certificate("till", host="log1"), {"cert:till": OWN, "cert:*": OTHERS}, OWN, id="beside-a-node"),
    ],
)
def test_the_rule_that_counts(shown: Certificate, rules: dict[str, Key], expected: Key | None) -> None:
    assert rule_for(shown, rules, HOSTS, NODES) is expected


def test_a_name_stands_for_its_own_topics_alone() -> None:
    Rights.of(certificate("a.till"), OTHERS).check_publish(["other.a%2Etill.x", "news"])
    for name, topic in (("a.till", "other.a.till.x"), ("*", "other.a.x"), (">", "other.a.x")):
        with pytest.raises(Forbidden, match=f"{name!r} may not publish".replace("*", r"\*")):
            Rights.of(certificate(name), OTHERS).check_publish([topic])


@pytest.mark.parametrize("shown", [certificate(), certificate("a", "b")])
def test_without_a_name_there_are_no_topics_of_ones_own(shown: Certificate) -> None:
    rights = Rights.of(shown, OTHERS)
    assert rights.publish == ["news"]
    with pytest.raises(Forbidden, match=r"a certificate with (no|2) common names"):
        rights.check_publish(["other.x"])
