"""The metrics of MQTT, ``lanyinglog_mqtt_*`` (docs/reference/mqtt.md). They are read when Prometheus asks."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.mqtt.protocol.host import MqttCounts
from lanyinglog.mqtt.protocol.packets import ReasonCode
from lanyinglog.mqtt.server.listener import MqttListener
from lanyinglog.process.metrics import counter, counters, gauge, gauges
from lanyinglog.session.context import StoredContext


class MqttCollector(Collector):
    def __init__(self, context: StoredContext, mqtt: MqttListener) -> None:
        self._context, self._mqtt = context, mqtt

    def collect(self) -> Iterator[Metric]:
        yield from self._of_the_log()
        yield from of_connections(self._mqtt)

    def _of_the_log(self) -> Iterator[Metric]:
        sessions = self._context.mqtt_log.sessions
        by_state = {"online": sessions.online, "offline": len(sessions) - sessions.online}
        yield gauges("mqtt_sessions", "MQTT sessions in the log.", "state", by_state)
        yield gauge("mqtt_wills_waiting", "Wills that are stored and not published.", len(sessions.wills.terms))
        yield counter("mqtt_wills_published", "Wills that the log has published.", sessions.wills.published)
        retained = self._context.reader.tables.stored_sizes.get(RETAINED_TABLE)
        yield gauge("mqtt_retained_messages", "Retained messages.", 0 if retained is None else retained.rows)
        yield gauge("mqtt_retained_bytes", "Bytes of retained messages.", 0 if retained is None else retained.bytes)


def of_connections(mqtt: MqttListener) -> Iterator[Metric]:
    """Yields the metrics of this process's MQTT connections, which edges have too."""
    server = mqtt.server
    clients = () if server is None else server.clients
    catching_up = sum(any(cursor.is_catching_up for cursor in client.cursors) for client in clients)
    connections = 0 if server is None else len(server.context.by_epoch)
    yield gauge("mqtt_connections", "MQTT clients connected to this node.", connections)
    yield gauge("mqtt_sessions_catching_up", "Clients that are not at the end of the log.", catching_up)
    yield from _counts(MqttCounts() if server is None else server.context.counts)
    times = HistogramMetricFamily("lanyinglog_mqtt_update_seconds", "Time from a session update to its result.")
    if server is not None:
        found = server.context.update_times
        buckets = [("+Inf" if bound is None else str(bound), count) for bound, count in found.cumulative()]
        times.add_metric([], buckets, found.seconds)
    yield times


def _counts(counts: MqttCounts) -> Iterator[Metric]:
    packets = {kind.name.lower(): count for kind, count in counts.received.items()}
    yield counters("mqtt_packets_received", "Packets from clients.", "kind", dict(sorted(packets.items())))
    refusals = {reason.name.lower(): count for reason, count in counts.refusals.items()}
    text = "Refused packets and closed connections, by reason code."
    yield counters("mqtt_refusals", text, "reason", dict(sorted(refusals.items())))
    yield counter("mqtt_messages_sent", "Messages sent to subscribers.", counts.delivered)
    yield counter("mqtt_messages_resent", "Sent messages that had the DUP flag.", counts.redelivered)
    yield counter("mqtt_messages_expired", "Messages not sent because they had expired.", counts.expired)
    text = "Messages not sent because their topic has no MQTT name, or they were too large for the client."
    yield counter("mqtt_messages_passed_over", text, counts.passed_over)
    yield counter("mqtt_gaps", "Times that retention had passed a session.", counts.gaps)
    yield counter("mqtt_takeovers", "Connections ended by a newer one.", counts.refusals[ReasonCode.SESSION_TAKEN_OVER])
