"""The checkers of the workload push pass what the real planning code does, and find each planted anomaly."""

import pytest
from push.memory_pipeline import MemoryPipeline
from suite.checkers import push
from suite.checkers.findings import Findings
from suite.final_log import PUSH_TOPICS, FinalLog
from suite.history import History
from suite.liveness import Stall
from suite.message_ids import message_id
from suite.push_setup import CAP, ORDERS

from lanyinglog.push import names


def clean(monkeypatch):
    monkeypatch.setattr(push, "PROVIDERS", ("console",))
    monkeypatch.setattr(push, "VENDOR", "console")
    pipeline, history = MemoryPipeline(), History()
    pipeline.set_category("c0", cap=f"{CAP}/week")
    pipeline.register("u0", "phone")
    ids = [pipeline.notify("u0", str(number), category="c0") for number in range(CAP + 1)]
    ids.append(pipeline.notify("u0", "shipped", category=ORDERS, providers=["console"]))
    pipeline.run()
    log = FinalLog(push_messages=[one for one in pipeline.log if one.topic in PUSH_TOPICS])
    log.add(message_id(0, 0), 1)
    for id in [*ids[:CAP], ids[-1]]:
        history.add({"f": "push", "id": id, "user": "u0", "provider": "console"})
    history.add({"f": "webhook", "seq": 1})
    history.add({"f": "pusher-faults"})
    return history, log, ids


def last(log, topic):
    return next(one for one in reversed(log.push_messages) if one.topic == topic)


def fail_last(history, log, ids):
    """The last that was sent, as if the sender had given it up."""
    at = max(at for at, one in enumerate(log.push_messages) if b'"status":"sent"' in one.payload)
    sent = log.push_messages[at]
    log.push_messages[at] = sent._replace(payload=sent.payload.replace(b'"sent"', b'"failed"'))


INBOX = f"$table.{names.INBOX_TABLE}"


@pytest.mark.parametrize(
    ("anomaly", "plant"),
    [
        (None, lambda history, log, ids: None),
        ("inbox-not-once", lambda history, log, ids: log.push_messages.append(last(log, INBOX))),
        ("inbox-not-once", lambda history, log, ids: log.push_messages.remove(last(log, INBOX))),
        ("push-lost", lambda history, log, ids: history.pushes.pop()),
        ("push-lost", lambda history, log, ids: log.push_messages.remove(last(log, names.RECEIPTS_TOPIC))),
        ("receipt-twice", lambda history, log, ids: log.push_messages.append(last(log, names.RECEIPTS_TOPIC))),
        ("cap-exceeded", lambda history, log, ids: history.pushes.add((ids[CAP], "u0", "console"))),
        ("wrong-user", lambda history, log, ids: history.pushes.add((ids[0], "u1", "console"))),
        ("wrong-app", lambda history, log, ids: history.pushes.add((ids[-1], "u0", "seller"))),
        ("quota-dropped", fail_last),
        ("order-held", lambda history, log, ids: history.pushes_before_renewal.clear()),
        ("webhook-lost", lambda history, log, ids: history.webhooks.clear()),
    ],
)
def test_each_anomaly_is_found_and_no_other(anomaly, plant, monkeypatch):
    history, log, ids = clean(monkeypatch)
    plant(history, log, ids)
    findings = Findings()
    for checker in push.CHECKERS:
        checker(history, log, findings)
    assert findings.counts == ({anomaly: 1} if anomaly else {})


def test_pushers_that_were_too_slow_have_lost_only_what_they_call_sent(monkeypatch):
    history, log, _ = clean(monkeypatch)
    for topic in (INBOX, names.RECEIPTS_TOPIC):
        log.push_messages.remove(last(log, topic))
    history.pushes_before_renewal.clear()
    history.webhooks.clear()
    history.pushes.remove(min(history.pushes))
    findings = Findings()
    findings.add_stalls([Stall("starved", False, ("push",))])
    for checker in push.CHECKERS:
        checker(history, log, findings)
    assert findings.counts == {"push-lost": 1}
