"""The only member of a shared MQTT subscription, with TLS and a token, on a backlog with mixed durations."""

from __future__ import annotations

import json
import time

from compatibility.behaviour.programs.backlog import Backlog, mixed_duration_s
from compatibility.behaviour.programs.deployment import Deployment
from paho.mqtt import client as paho


def sole_member(deployment: Deployment) -> dict[str, int]:
    backlog = Backlog(deployment.name, [None] * 1_000)
    member = paho.Client(paho.CallbackAPIVersion.VERSION2, deployment.name, protocol=paho.MQTTv5)

    @member.connect_callback()
    def subscribe(_member, _userdata, _flags, reason, _properties) -> None:
        assert not reason.is_failure, reason
        member.subscribe(f"$share/workers/{backlog.topic}", qos=1)

    @member.subscribe_callback()
    def publish_backlog(_member, _userdata, _packet_id, reasons, _properties) -> None:
        assert not reasons[0].is_failure, reasons[0]
        with deployment.connect_blocking() as client:
            for batch in backlog.batches():
                client.publish_batch(batch)

    @member.message_callback()
    def run_job(_member, _userdata, message) -> None:
        place = backlog.note_start(json.loads(message.payload))
        time.sleep(mixed_duration_s(place))
        if backlog.is_drained():
            member.disconnect()

    host, port = deployment.mqtt.split(":")
    member.tls_set(ca_certs="ca.pem")
    member.username_pw_set("anna", deployment.token)
    member.connect(host, int(port))
    member.loop_forever()
    return backlog.counts()
