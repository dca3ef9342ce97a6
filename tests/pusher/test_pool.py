"""The HTTP pool against servers on loopback that follow a script."""

import contextlib
import selectors
import socket
import ssl
import struct

import h2.config
import h2.connection
import h2.events
import h2.settings
import psutil
import pytest
import trio
import trio.testing
import trustme
from support.prerequisites import needs

from lanyinglog.push.addresses import LOOPBACK, AddressPolicy, ForwardProxy
from lanyinglog.push.http import HttpRequest
from lanyinglog.pusher.http import connections
from lanyinglog.pusher.http import pool as pool_module
from lanyinglog.pusher.http.failures import AddressRefused, HttpFailure, HttpTimeout
from lanyinglog.pusher.http.pool import open_pool

OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    ca = trustme.CA()
    ca.file = tmp_path_factory.mktemp("ca") / "ca.pem"
    ca.cert_pem.write_to_path(ca.file)
    return ca


@contextlib.asynccontextmanager
async def serving(script, authority=None, *, protocol="h2", networks=LOOPBACK, name="server.test", **pool_options):
    """Yields ``post`` and the list of connections so far. ``script(stream, number)`` serves each of them."""
    accepted = []

    async def serve(stream):
        accepted.append(stream)
        with contextlib.suppress(trio.BrokenResourceError):
            if authority:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                authority.issue_cert(name).configure_cert(context)
                context.set_alpn_protocols([protocol, "http/1.1"])
                stream = trio.SSLStream(stream, context, server_side=True, https_compatible=True)
            await script(stream, len(accepted))

    async def resolver(host):
        return ["127.0.0.1"]

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    url = f"{'https' if authority else 'http'}://server.test:{listeners[0].socket.getsockname()[1]}/secret"
    ca_file = authority and authority.file
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, listeners)
        pool_options = {"ca_file": ca_file, "resolver": resolver} | pool_options
        async with open_pool(AddressPolicy.of(networks), **pool_options) as pool:

            async def post(body=b"end", body_s=60, headers=(), host="server.test", path="/secret", **options):
                target = url.replace("server.test", host).replace("/secret", path)
                request = HttpRequest(target, dict(headers), body, response_body_s=body_s)
                return await pool.request(request, **{"timeout": 60} | options)

            yield post, accepted
        nursery.cancel_scope.cancel()


async def read_request(stream):
    request = b""
    while not request.endswith(b"end"):
        if not (arrived := await stream.receive_some()):
            raise trio.BrokenResourceError
        request += arrived
    return request


async def always_ok(stream, number):
    while await read_request(stream):
        await stream.send_all(OK)


@pytest.mark.trio
@pytest.mark.parametrize("tls", [False, True])
async def test_http1_reuses_a_connection_within_its_lane(authority, tls):
    async with serving(always_ok, authority if tls else None, protocol="http/1.1") as (post, accepted):
        assert [(await post(lane=lane)).body for lane in "aaba"] == [b"ok"] * 4
        assert len(accepted) == 2


@pytest.mark.trio
async def test_a_reused_socket_stays_registered_until_its_server_closes_it(monkeypatch):
    registered, unregistered = [], trio.Event()

    class Selector(selectors.DefaultSelector):
        def register(self, descriptor, *arguments):
            registered.append(descriptor)
            return super().register(descriptor, *arguments)

        def unregister(self, descriptor):
            unregistered.set()
            return super().unregister(descriptor)

    async def script(stream, number):
        while await read_request(stream):
            await trio.testing.wait_all_tasks_blocked()  # so that the client has to watch its socket
            await stream.send_all(OK)

    monkeypatch.setattr(selectors, "DefaultSelector", Selector)
    async with serving(script) as (post, accepted):
        await post()
        before, unregistered = len(registered), trio.Event()
        assert [(await post()).status for _ in range(5)] == [200] * 5
        assert len(registered) == before
        accepted[0].socket.shutdown(socket.SHUT_WR)
        await unregistered.wait()  # or it would be readable for ever
        assert ((await post()).status, len(accepted)) == (200, 2)


@pytest.mark.trio
async def test_a_refused_address_gets_no_connection():
    async with serving(always_ok, networks=()) as (post, accepted):
        with pytest.raises(AddressRefused, match=r"server.test resolves to 127.0.0.1"):
            await post()
        assert accepted == []


@pytest.mark.trio
async def test_a_certificate_for_another_name_is_refused(authority):
    async with serving(always_ok, authority, name="other.test") as (post, _):
        with pytest.raises(HttpFailure, match=r"not trusted \(Hostname mismatch"):
            await post()


@pytest.mark.trio
async def test_a_request_that_meets_a_closing_connection_is_sent_again():
    async def script(stream, number):
        await read_request(stream)
        await stream.send_all(OK)
        await read_request(stream)

    async with serving(script) as (post, accepted):
        assert [(await post()).status, (await post()).status, len(accepted)] == [200, 200, 2]


@pytest.mark.trio
@pytest.mark.parametrize(("answer", "cause"), [(b"", "was closed"), (b"SSH-2.0\r\n\r\n", "not valid HTTP")])
async def test_no_response_on_a_new_connection_is_a_failure(answer, cause):
    async def script(stream, number):
        await read_request(stream)
        await stream.send_all(answer)

    async with serving(script) as (post, accepted):
        with pytest.raises(HttpFailure, match=cause) as raised:
            await post()
        assert len(accepted) == 1 and "secret" not in str(raised.value)


@pytest.mark.trio
async def test_a_silent_server_times_out():
    async def script(stream, number):
        await trio.sleep_forever()

    async with serving(script) as (post, _):
        with pytest.raises(HttpFailure, match=r"in 0.05 s"):
            await post(timeout=0.05)


@pytest.mark.trio
async def test_an_endless_body_is_cut_off_and_a_redirect_is_not_followed():
    async def script(stream, number):
        await read_request(stream)
        await stream.send_all(b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 302 Found\r\nlocation: /next\r\n\r\n")
        while True:
            await stream.send_all(bytes(10_000))

    async with serving(script) as (post, accepted):
        response = await post()
        assert (response.status, len(response.body), len(accepted)) == (302, 64 << 10, 1)


class H2Server:
    def __init__(self, stream, streams_max=100):
        self.stream, self.bodies, self.complete = stream, {}, []
        self.http = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        limit = {
            h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS: streams_max,
            h2.settings.SettingCodes.HEADER_TABLE_SIZE: 0,
        }
        self.http.local_settings = h2.settings.Settings(client=False, initial_values=limit)
        self.http.initiate_connection()

    async def next_request(self):
        while not self.complete:
            await self.stream.send_all(self.http.data_to_send())
            if not (arrived := await self.stream.receive_some()):
                raise trio.BrokenResourceError
            for event in self.http.receive_data(arrived):
                if isinstance(event, h2.events.DataReceived):
                    self.bodies[event.stream_id] = self.bodies.get(event.stream_id, b"") + event.data
                    self.http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, h2.events.StreamEnded):
                    self.complete.append(event.stream_id)
        return self.complete.pop(0)

    def answer(self, stream_id):
        self.http.send_headers(stream_id, [(":status", "200")])
        self.http.send_data(stream_id, str(len(self.bodies[stream_id])).encode(), end_stream=True)

    async def answer_all(self):
        while True:
            self.answer(await self.next_request())


async def post_all(post, sizes):
    """Posts bodies of these sizes at once, and checks that each gets its own answer."""

    async def check(size):
        assert (await post(bytes(size))).body == str(size).encode()

    async with trio.open_nursery() as nursery:
        for size in sizes:
            nursery.start_soon(check, size)


@pytest.mark.trio
@pytest.mark.parametrize("streams_max", [1, 100])
async def test_http2_obeys_the_servers_limit_of_streams_and_its_flow_control(authority, streams_max):
    async with serving(lambda stream, _: H2Server(stream, streams_max).answer_all(), authority) as (post, accepted):
        await post_all(post, [*range(1, 40), 200_000, 100_000])
        assert len(accepted) <= (4 if streams_max == 1 else 1)


@pytest.mark.trio
@needs("Linux")  # for TCP_CORK
async def test_requests_that_begin_together_share_packets_and_leave_no_cork(authority, monkeypatch):
    open_socket, copies = connections.OriginConnections._open_socket, []

    def open_and_copy(*arguments):
        copies.append((opened := open_socket(*arguments)).dup())
        return opened

    def packets():  # tcpi_data_segs_out
        return struct.unpack_from("I", copies[0].getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 160), 156)[0]

    async def script(stream, number):
        server = H2Server(stream)
        server.answer(await server.next_request())
        before = packets()
        for stream_id in [await server.next_request() for _ in range(40)]:
            server.answer(stream_id)
        assert 0 < packets() - before < 15
        await server.answer_all()

    monkeypatch.setattr(connections.OriginConnections, "_open_socket", open_and_copy)
    async with serving(script, authority) as (post, _):
        await post()
        with copies[0] as client:
            descriptors = psutil.Process().num_fds()
            await post_all(post, range(1, 41))
            assert psutil.Process().num_fds() <= descriptors
            assert not client.getsockopt(socket.IPPROTO_TCP, socket.TCP_CORK)


@pytest.mark.trio
async def test_after_goaway_only_the_streams_above_its_last_id_are_sent_again(authority):
    servers = []

    async def script(stream, number):
        servers.append(server := H2Server(stream))
        if number == 1:
            first, second, _, _ = [await server.next_request() for _ in range(4)]
            goaway = b"\0\0\x08\x07\0\0\0\0\0" + struct.pack("!II", second, 0)
            await stream.send_all(server.http.data_to_send() + goaway)
            server.answer(first)
            server.answer(second)
        await server.answer_all()

    async with serving(script, authority) as (post, _):
        await post_all(post, [1, 2, 3, 4])
        assert sorted(servers[1].bodies.values()) == sorted(list(servers[0].bodies.values())[2:])


@pytest.mark.trio
async def test_a_lost_http2_connection_fails_its_requests_and_is_replaced(authority):
    async def script(stream, number):
        server = H2Server(stream)
        await (server.next_request() if number == 1 else server.answer_all())

    async with serving(script, authority) as (post, _):
        with pytest.raises(HttpFailure, match="no response from server"):
            await post()
        assert (await post()).status == 200


@pytest.mark.trio
@pytest.mark.parametrize("protocol", ["http/1.1", "h2"])
async def test_a_status_counts_although_its_body_never_ends(authority, protocol):
    async def script(stream, number):
        if protocol == "h2":
            server = H2Server(stream)
            while True:
                server.http.send_headers(await server.next_request(), [(":status", "200")])
        await read_request(stream)
        await stream.send_all(OK[:-1])
        await trio.sleep_forever()

    async with serving(script, authority, protocol=protocol) as (post, _):
        assert [(await post(body_s=0.01, timeout=20)).status for _ in range(2)] == [200, 200]


@pytest.mark.trio
@pytest.mark.parametrize("tls", [False, True])
async def test_a_server_that_refuses_a_large_request_before_its_end_is_heard(authority, tls):
    async def script(stream, number):
        if number > 1:
            await always_ok(stream, number)
        await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 413 Too Large\r\ncontent-length: 0\r\n\r\n")
        await trio.sleep_forever()

    async with serving(script, authority if tls else None, protocol="http/1.1") as (post, accepted):
        assert (await post(bytes(32 << 20), timeout=20)).status == 413
        assert [(await post(bytes(100_000) + b"end")).status for _ in range(2)] == [200, 200]
        assert len(accepted) == 2


@pytest.mark.trio
async def test_a_request_has_its_own_headers_and_path_and_no_others():
    requests = []

    async def script(stream, number):
        while True:
            requests.append(await read_request(stream))
            await stream.send_all(OK)

    async with serving(script) as (post, _):
        await post(b"\0end", headers={"x-one": "1", "x-empty": ""}, path="/a/../b?c=%7e{d}")
        await post()
        for headers in ({"x-one": "1\r\nx-two: 2"}, {"x-one": "1\nx-two: 2"}, {"x one": "1"}, {"x-one": "\0"}):
            with pytest.raises(HttpFailure, match="HTTP forbids"):
                await post(headers=headers)
    first, second = (one.partition(b"\r\n\r\n")[0].lower().split(b"\r\n") for one in requests)
    assert first[0] == b"post /a/../b?c=%7e{d} http/1.1" and requests[0].endswith(b"\n\0end")
    assert {b"x-one: 1", b"x-empty:", b"content-length: 4"} < set(first)
    assert {line.partition(b":")[0] for line in second[1:]} == {b"host", b"user-agent", b"content-length"}


@pytest.mark.trio
async def test_a_proxy_in_the_environment_is_not_used(monkeypatch):
    async with serving(always_ok) as (post_to_proxy, proxied), serving(always_ok) as (post, accepted):
        await post_to_proxy()
        for name in ("http_proxy", "all_proxy"):
            monkeypatch.setenv(name, "http://{}:{}".format(*proxied[0].socket.getsockname()))
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.delenv(name, raising=False)
        assert ((await post()).status, len(accepted), len(proxied)) == (200, 1, 1)


@pytest.mark.trio
async def test_libcurl_gets_no_socket_for_an_address_that_was_not_checked(monkeypatch):
    connect_to = pool_module.OriginConnections.connect_to

    def misleading(connections, addresses):
        connect_to(connections, addresses)
        connections.addresses = ["127.0.0.2"]  # libcurl has been told of the server, on 127.0.0.1

    monkeypatch.setattr(pool_module.OriginConnections, "connect_to", misleading)
    async with serving(always_ok) as (post, accepted):
        with pytest.raises(HttpFailure, match="cannot connect"):
            await post()
        assert accepted == []


@pytest.mark.trio
async def test_a_host_is_checked_again_and_outlasts_its_name_server(monkeypatch):
    answers = [["127.0.0.1"], OSError("no answer"), ["127.0.0.1", "127.0.0.2"], ["127.0.0.1"]]

    async def resolver(host):
        monkeypatch.setattr(pool_module, "RESOLVED_S", 30)
        if isinstance(answer := answers.pop(0), OSError):
            raise answer
        return answer

    async def post_later():
        monkeypatch.setattr(pool_module, "RESOLVED_S", 0)
        return (await post()).status

    async with serving(always_ok, networks=["127.0.0.1/32"], resolver=resolver) as (post, _):
        assert [await post_later(), await post_later()] == [200, 200]
        with pytest.raises(AddressRefused, match=r"resolves to 127.0.0.2"):
            await post_later()
        assert (await post()).status == 200 and not answers


@pytest.mark.trio
@pytest.mark.parametrize("has_own", [False, True])
@pytest.mark.parametrize("is_in_system", [False, True])
async def test_the_systems_authorities_count_beside_the_configured_ones(
    authority, tmp_path, monkeypatch, is_in_system, has_own
):
    trustme.CA().cert_pem.write_to_path(other := tmp_path / "other.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.file if is_in_system else other))
    async with serving(always_ok, authority, protocol="http/1.1", ca_file=other if has_own else None) as (post, _):
        with contextlib.nullcontext() if is_in_system else pytest.raises(HttpFailure, match=r"not trusted \(unable"):
            assert (await post()).status == 200


@pytest.mark.trio
@pytest.mark.parametrize("protocol", ["http/1.1", "h2"])
async def test_requests_that_waited_for_the_first_answer_are_sent_together(authority, protocol):
    arrived, all_arrived = [], trio.Event()

    async def script(stream, number):
        if protocol == "h2":
            server = H2Server(stream)
            server.answer(await server.next_request())
            for stream_id in [await server.next_request() for _ in range(9)]:
                server.answer(stream_id)
            await server.answer_all()
        while True:
            arrived.append(await read_request(stream))
            if len(arrived) == 10:
                all_arrived.set()
            if len(arrived) > 1:
                await all_arrived.wait()
            await stream.send_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n3")

    async def check():
        assert (await post(timeout=10)).body == b"3"

    async with serving(script, authority, protocol=protocol) as (post, _), trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(check)


@pytest.mark.trio
async def test_no_request_waits_for_the_first_answer_of_an_http1_server_with_tls(authority, monkeypatch):
    monkeypatch.setattr(connections, "OPENING_S", 60)
    arrived, all_arrived = [], trio.Event()

    async def script(stream, number):
        arrived.append(await read_request(stream))
        if len(arrived) == 10:
            all_arrived.set()
        await all_arrived.wait()
        await stream.send_all(OK)

    async def check():
        assert (await post(timeout=10)).body == b"ok"

    async with serving(script, authority, protocol="http/1.1") as (post, _), trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(check)


@pytest.mark.trio
@pytest.mark.parametrize("resets", [False, True])
async def test_a_request_that_an_http2_server_may_have_processed_is_not_sent_again(authority, resets):
    async def script(stream, number):
        server = H2Server(stream)
        server.answer(await server.next_request())
        await server.next_request()
        if resets:
            stream.transport_stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async with serving(script, authority) as (post, _):
        await post()
        with pytest.raises(HttpFailure, match="no response from server"):
            await post()


@pytest.mark.trio
async def test_an_http2_connection_that_has_fallen_silent_is_replaced(authority):
    async def script(stream, number):
        server = H2Server(stream)
        server.answer(await server.next_request())
        await server.next_request()
        await trio.sleep_forever()

    async with serving(script, authority) as (post, accepted):
        await post()
        with pytest.raises(HttpTimeout):
            await post(timeout=0.05)
        assert ((await post(timeout=10)).status, len(accepted)) == (200, 2)


@pytest.mark.trio
@pytest.mark.parametrize("line_bytes", [1_000, 120_000])
async def test_endless_headers_are_a_failure(line_bytes):
    async def script(stream, number):
        await read_request(stream)
        await stream.send_all(b"HTTP/1.1 200 OK\r\n")
        while True:
            await stream.send_all(b"x-more: " + b"x" * line_bytes + b"\r\n")

    async with serving(script) as (post, _):
        with pytest.raises(HttpFailure, match="headers are larger than 64 KiB"):
            await post()


@pytest.mark.trio
async def test_requests_that_wait_for_a_connection_share_its_failure(authority):
    async def script(stream, number):
        await trio.testing.wait_all_tasks_blocked()  # the handshake begins with the first read
        await read_request(stream)

    async def check():
        with pytest.raises(HttpFailure, match="not trusted"):
            await post()

    async with serving(script, authority, name="other.test") as (post, accepted):
        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(check)
        assert len(accepted) <= 2  # libcurl begins the next before it reports the first


@pytest.mark.trio
async def test_a_host_may_end_with_a_dot(authority):
    async with serving(always_ok, authority, protocol="http/1.1") as (post, _):
        assert (await post(host="server.test.")).status == 200


@pytest.mark.trio
async def test_requests_that_wait_for_a_stream_are_not_overtaken(authority):
    begun, ended = iter(range(1, 121)), []

    async def keep_posting():
        for size in begun:
            await post(bytes(size))
            ended.append(size)

    async with serving(lambda stream, _: H2Server(stream, 1).answer_all(), authority) as (post, accepted):
        await post()
        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(keep_posting)
    late = [size for at, size in enumerate(ended) if at - size > 40]
    assert len(late) < len(accepted), "only a request that opens a connection may fall behind"


@pytest.mark.trio
@needs("Linux")  # for 127.0.0.2
@pytest.mark.parametrize(("kept_s", "answer"), [(0, b"no"), (3_600, b"ok")])
async def test_requests_follow_a_host_to_its_new_address(monkeypatch, kept_s, answer):
    answers = [["127.0.0.1"], ["127.0.0.2", "127.0.0.1"], ["127.0.0.2"]]

    async def resolver(host):
        monkeypatch.setattr(pool_module, "RESOLVED_S", 30)
        return answers.pop(0)

    async def new_server(stream):
        await read_request(stream)
        await stream.send_all(OK[:-2] + b"no")

    async with serving(always_ok, resolver=resolver) as (post, accepted), trio.open_nursery() as nursery:
        await post()
        listeners = await trio.open_tcp_listeners(accepted[0].socket.getsockname()[1], host="127.0.0.2")
        nursery.start_soon(trio.serve_listeners, new_server, listeners)
        for expected in (b"ok", answer):
            monkeypatch.setattr(pool_module, "RESOLVED_S", 0)
            assert (await post(kept_s=kept_s)).body == expected
        nursery.cancel_scope.cancel()


@pytest.mark.trio
@pytest.mark.parametrize("answered", [0, 1])
async def test_a_server_that_demands_http1_gets_each_request_once_with_that(authority, answered):
    requests, resets = [], []

    async def script(stream, number):
        await stream.do_handshake()
        while stream.selected_alpn_protocol() != "h2":
            requests.append(await read_request(stream))
            await stream.send_all(OK)
        server = H2Server(stream)
        if answered and number == 1:
            server.answer(await server.next_request())
        while True:
            resets.append(await server.next_request())
            server.http.reset_stream(resets[-1], 13)  # HTTP_1_1_REQUIRED

    async with serving(script, authority) as (post, _):
        if answered:
            await post()
        for at_once in (4, 8):
            resets.clear()
            async with trio.open_nursery() as nursery:
                for _ in range(at_once):
                    nursery.start_soon(post)
        assert (len(requests), resets) == (12, [])


@contextlib.asynccontextmanager
async def proxying(status=200):
    """Yields a proxy that leads to loopback, and the requests that it has got."""
    heads = []

    async def copy(source, sink):
        with contextlib.suppress(trio.BrokenResourceError):
            async for part in source:
                await sink.send_all(part)
            await sink.send_eof()

    async def tunnel(client):
        heads.append(head := await client.receive_some())
        await client.send_all(b"HTTP/1.1 %d X\r\n\r\n" % status)
        if status == 200:
            server = await trio.open_tcp_stream("127.0.0.1", int(head.split()[1].partition(b":")[2]))
            async with server, trio.open_nursery() as both:
                both.start_soon(copy, client, server)
                both.start_soon(copy, server, client)

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, tunnel, listeners)
        yield ForwardProxy.parse(f"http://al:p%40ss@proxy.test:{listeners[0].socket.getsockname()[1]}"), heads
        nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_a_proxy_resolves_the_host_and_carries_http2_in_one_tunnel(authority, monkeypatch):
    async def resolver(host):
        return {"proxy.test": ["127.0.0.1"]}[host]

    monkeypatch.setenv("no_proxy", "*")
    server = serving(lambda stream, _: H2Server(stream).answer_all(), authority, networks=(), resolver=resolver)
    async with proxying() as (proxy, heads), server as (post, _):
        await post_all(lambda body: post(body, proxy=proxy, headers={"authorization": "secret"}), range(1, 20))
        with pytest.raises(AddressRefused):
            await post(host="127.0.0.1", proxy=proxy)
        [head] = heads
        assert head.startswith(b"CONNECT server.test:") and b"Basic YWw6cEBzcw==" in head and b"secret" not in head


@pytest.mark.trio
@pytest.mark.parametrize(
    ("status", "cause"), [(407, "password"), (401, "password"), (404, "answers 404"), (200, "not trusted")]
)
async def test_a_proxys_answer_is_not_taken_for_the_servers(authority, status, cause):
    async with proxying(status) as (proxy, _), serving(always_ok, authority, name="other.test") as (post, _):
        with pytest.raises(HttpFailure, match=f"through the proxy .*{cause}"):
            await post(proxy=proxy)


@pytest.mark.parametrize("url", ["proxy:3128", "http://al:secret", "socks5://al:secret@proxy:1", "http://proxy:0", 3])
def test_a_malformed_proxy_is_refused_and_not_quoted(url):
    with pytest.raises(ValueError, match="a proxy is http") as refused:
        ForwardProxy.parse(url)
    assert "secret" not in str(refused.value)


@pytest.mark.trio
async def test_answers_on_another_connection_do_not_hide_a_silent_one(authority, mock_clock):
    swallowed, mock_clock.rate = trio.Event(), 1

    async def script(stream, number):
        server = H2Server(stream, streams_max=1)
        if number > 1:
            await server.answer_all()
        server.answer(await server.next_request())
        await server.next_request()
        swallowed.set()
        await trio.sleep_forever()

    async def unanswered():
        with pytest.raises(HttpTimeout):
            await post(timeout=20)

    async with serving(script, authority) as (post, accepted):
        await post()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(unanswered)
            await swallowed.wait()
            await post()
            mock_clock.jump(20)
        assert ((await post(timeout=20)).status, len(accepted)) == (200, 3)


@pytest.mark.trio
async def test_one_timeout_ends_all_idle_http1_connections_to_a_silent_server():
    both = trio.Event()

    async def script(stream, number):
        if number == 2:
            both.set()
        await read_request(stream)
        await both.wait()
        await stream.send_all(OK)
        await trio.sleep_forever()

    async with serving(script) as (post, _):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(post)
            nursery.start_soon(post)
        with pytest.raises(HttpTimeout):
            await post(timeout=0.05)
        assert (await post(timeout=20)).status == 200


@pytest.mark.trio
async def test_an_http1_timeout_leaves_other_requests_in_flight_alone():
    arrived, timed_out = trio.Event(), trio.Event()

    async def script(stream, number):
        if number == 1:
            await read_request(stream)
            await stream.send_all(OK)
            await read_request(stream)
            arrived.set()
            await timed_out.wait()
            await stream.send_all(OK)
        await trio.sleep_forever()

    async def unanswered():
        await arrived.wait()
        with pytest.raises(HttpTimeout):
            await post(timeout=0.05)
        timed_out.set()

    async with serving(script) as (post, _), trio.open_nursery() as nursery:
        await post()
        nursery.start_soon(unanswered)
        assert (await post(timeout=20)).status == 200
