"""On the MQTT port a client certificate is optional. One that the cluster's authority has signed gets its rule."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime, timedelta

import pytest
import trustme
from support.certificates import Authority

from lanyinglog.access.certificates import MARK
from lanyinglog.diagnostics.checks import check_certificate
from lanyinglog.diagnostics.node_table import NodeReport
from lanyinglog.mqtt.protocol.packets import ReasonCode
from lanyinglog.net.tls.context import Certificate, PublicTls, client_context
from lanyinglog.net.tls.session import TlsSession

pytestmark = pytest.mark.trio


def seen_by_server(tls: PublicTls, context: ssl.SSLContext) -> Certificate | None:
    client, server, sent = TlsSession(context, to="localhost"), TlsSession(tls.server, to=None), None
    while not server.is_open:
        sent = server.handshake(client.handshake(sent))
    return Certificate.of(server.certificate) if server.certificate else None


async def test_only_a_certificate_of_the_clusters_authority_gives_rights(node, tmp_path, autojump_clock):
    ours, foreign = Authority(tmp_path / "ours"), Authority(tmp_path / "foreign")
    public = foreign.issue("push", "localhost")

    def device(files):
        return client_context(type(files)(files.cert, files.key, foreign.file))

    tls = PublicTls(public.cert, public.key, ours.file, on_error=pytest.fail)
    assert seen_by_server(tls, ssl.create_default_context(cafile=foreign.file)) is None
    with pytest.raises(ssl.SSLCertVerificationError):
        seen_by_server(tls, device(foreign.issue("till")))
    without_authority = PublicTls(public.cert, public.key, None, on_error=pytest.fail)
    assert seen_by_server(without_authority, device(public)) is None

    node.is_open = False
    await node.keys.key_set("cert:till", public=MARK, publish=["sales"])
    till = await node.dial(certificate=seen_by_server(tls, device(ours.issue("till")))).connect()
    assert (await till.publish("sales"), await till.publish("prices")) == (0, ReasonCode.NOT_AUTHORIZED)
    assert node.service.mqtt.session("cert:till", "c") is not None


async def test_doctor_warns_about_the_certificate_that_clients_are_shown(tmp_path):
    file, now, authority = tmp_path / "push.pem", datetime(2030, 1, 1, tzinfo=UTC), trustme.CA()
    file.touch(0o600)

    def renew(days):
        issued = authority.issue_cert("localhost", not_after=now + timedelta(days=days))
        file.write_bytes(issued.private_key_and_cert_chain_pem.bytes() + b"\n" * abs(days))  # its size changes too

    def finding():
        health = {"clock_ns": now.timestamp() * 1e9, "mqtt": {"certificate_ends": tls.expiry_s}}
        (one,) = check_certificate(NodeReport({"node": "n1", "health": health}, None, 1.0))
        return one.ok, one.found

    renew(-3)
    errors = []
    tls = PublicTls(file, file, None, on_error=errors.append)
    assert finding() == (False, "mqtt_tls_cert: expired 3 days ago")
    renew(13)
    assert finding() == (False, "mqtt_tls_cert: valid for 13 days")
    file.write_text("half copied")
    assert finding() == (False, "mqtt_tls_cert: valid for 13 days") and errors
    renew(90)
    assert finding() == (True, "mqtt_tls_cert: valid for 90 days")
