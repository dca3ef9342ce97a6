"""Compares what MQTT subscribers got with the log. Each had subscribed before the first message of its topics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from suite.checkers.findings import Checker, Findings
from suite.checkers.writers import message_name
from suite.final_log import FinalLog
from suite.history import FOREIGN, History, MqttDelivery
from suite.message_ids import mqtt_prefix, topic_of


def check_deliveries(history: History, log: FinalLog, findings: Findings) -> None:
    """mqtt-lost, mqtt-repeated, mqtt-reordered, dirty-read, garbled-message"""
    for qos in set(history.mqtt_subscribers.values()):
        seqs: dict[int, list[int]] = {}
        prefix = mqtt_prefix(qos, next(iter(history.mqtt_subscribers)))
        for seq, identity in enumerate(log.identities, 1):
            if identity != FOREIGN and topic_of(identity).startswith(prefix):
                seqs.setdefault(identity, []).append(seq)
        for lane in (lane for lane, granted in history.mqtt_subscribers.items() if granted == qos):
            _check_subscriber(lane, qos, history.mqtt_deliveries.get(lane, ()), seqs, findings)


def _check_subscriber(
    lane: int, qos: int, deliveries: Sequence[MqttDelivery], seqs: dict[int, list[int]], findings: Findings
) -> None:
    """``seqs`` has the copies of each message in the log: several, if its publisher has sent it again at QoS 1."""
    who, newest_seq = f"the subscriber of lane {lane}", 0
    seen: set[int] = set()
    as_new: Counter[int] = Counter()
    for one in deliveries:
        copies, anomaly = seqs.get(one.identity, []), None
        as_new[one.identity] += qos == 2 or not one.dup
        if not copies:
            anomaly = "garbled-message" if one.identity == FOREIGN else "dirty-read", "which the log does not have"
        elif as_new[one.identity] > len(copies):
            anomaly = "mqtt-repeated", "again at QoS 2" if qos == 2 else "again without the DUP flag"
        elif one.identity not in seen:
            if copies[0] < newest_seq:
                anomaly = "mqtt-reordered", f"which is at seq {copies[0]}, after seq {newest_seq}"
            newest_seq = max(newest_seq, copies[0])
        seen.add(one.identity)
        if anomaly is not None:
            proof = {"f": "mqtt-receive", "w": lane, "t1": one.t1, "at": one.at, "id": one.identity, "dup": one.dup}
            findings.add(anomaly[0], f"{who} got {message_name(one.identity)}, {anomaly[1]}", proof, t_ns=one.t1)
    for identity, copies in seqs.items():
        if identity not in seen and findings.has_finished("mqtt" if qos == 1 else "mqtt_once"):
            findings.add("mqtt-lost", f"{who} never got {message_name(identity)}, which is at seq {copies[0]}")


def check_sessions(history: History, log: FinalLog, findings: Findings) -> None:
    """mqtt-session-lost"""
    for line in history.mqtt_resumes:
        if not line["present"]:
            description = f"{line['at']} did not know the session of lane {line['w']}"
            findings.add("mqtt-session-lost", description, line, t_ns=line["t1"])


CHECKERS: tuple[Checker, ...] = (check_deliveries, check_sessions)
