"""During a test, a client and all that it has opened keep away from real clusters. Afterwards they leave the test's."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext

import pytest
from client.loopback import PATIENT, loopback
from support.client.scenarios import connect, go

import lanyinglog.sync
from lanyinglog import NotSent
from lanyinglog.client.arguments import parse_servers
from lanyinglog.client.misuse_errors import AsyncWithOnly
from lanyinglog.client.redirection import running_temporary, running_test, sharing
from lanyinglog.client.threads.reopening import redirected


@pytest.fixture
def temporary():
    with loopback() as running:
        yield running


@pytest.fixture
def in_a_test(temporary):
    """The fixture ``cluster`` is then the real one."""
    return lambda: redirected(temporary.servers[0])


def connect_blocking(cluster, host="127.0.0.1"):
    servers = [server.replace("127.0.0.1", host) for server in cluster.servers]
    return lanyinglog.sync.connect(servers, timing=PATIENT)


async def send(publisher):
    await (await publisher.send("t", "x"))


async def store(batch):
    async with batch:
        batch.add("t", "x")


CALLS = {
    "Client": (lambda client: client.log("main"), lambda client: client.publish("t", "x")),
    "Publisher": (lambda client: client.publisher(), send),
    "BatchBuilder": (lambda client: client.batch(), store),
    "Subscription": (lambda client: client.subscribe("t"), anext),
    "Watch": (lambda client: client.table("prices").watch(), anext),
    "RoomWatch": (lambda client: client.rooms.watch(room="lobby"), anext),
    "Presence": (lambda client: client.presence("t"), anext),
    "Jobs": (lambda client: client.work("cooks", "t"), anext),
    "Jobs, entering": (lambda client: client.work("cooks", "t"), lambda jobs: jobs.__aenter__()),
    "Transaction": (lambda client: client.work("cooks", "t"), lambda jobs: jobs.transact([], b"")),
    "Table": (lambda client: client.table("prices"), lambda table: table.get("tea")),
    "Notifications": (lambda client: client.push, lambda push: push.devices("anna")),
    "Webhooks": (lambda client: client.webhooks, lambda webhooks: webhooks.list()),
}


def test_each_class_that_a_client_opens_has_a_case():
    classes = {kind.__name__ for kind in AsyncWithOnly.__subclasses__()}
    assert classes - CALLS.keys() == {"AtomicWrite"}


@pytest.mark.parametrize("name", CALLS)
def test_what_a_blocked_client_has_made_is_blocked(cluster, in_a_test, name):
    make, call = CALLS[name]

    async def main():
        async with connect(cluster) as client:
            made = make(client)
            with in_a_test(), pytest.raises(NotSent, match="before the test began"):
                await call(made)

    go("trio", main)


@pytest.mark.parametrize("name", ["Publisher", "Subscription"])
def test_what_was_open_works_again_after_the_test(cluster, backend, in_a_test, name):
    make, call = CALLS[name]

    async def main():
        async with connect(cluster) as client, make(client) as opened:
            await client.publish("t", "x")
            with in_a_test(), pytest.raises(NotSent, match="before the test began"):
                await call(opened)
            assert (await client.publish("t", "x")).seq == 2
            await call(opened)

    go(backend, main)


def test_an_async_client_has_a_tests_cluster_only_during_the_tests_that_share_it(cluster, temporary, in_a_test):
    async def main():
        with ExitStack() as first_test:
            first_test.enter_context(in_a_test())
            async with connect(cluster) as client:
                first_test.close()
                with running_test(), pytest.raises(NotSent, match="has ended"):
                    await client.publish("t", "x")
                with in_a_test():
                    await client.publish("t", "x")

    go("trio", main)
    assert (cluster.log.last_seq, temporary.log.last_seq) == (0, 1)


@pytest.mark.parametrize("steps_before", range(4), ids=["nothing", "connected", "made", "entered"])
@pytest.mark.parametrize(
    ("make", "write"),
    [
        pytest.param(nullcontext, lambda client: client.publish("t", "x"), id="client"),
        pytest.param(lambda client: nullcontext(client.log("main")), lambda log: log.publish("t", "x"), id="log"),
        pytest.param(lambda client: client.publisher(), lambda opened: opened.send("t", "x").wait(), id="publisher"),
    ],
)
def test_a_blocking_writer_uses_a_tests_cluster_only_meanwhile(
    cluster, temporary, in_a_test, steps_before, make, write
):
    with ExitStack() as stack:
        steps = [lambda real: stack.enter_context(connect_blocking(real)), make, stack.enter_context]
        writer = cluster
        for step in steps[:steps_before]:
            writer = step(writer)
        with in_a_test():
            for step in steps[steps_before:]:
                writer = step(writer)
            write(writer)
        with running_test():
            write(writer)
        assert (cluster.log.last_seq, temporary.log.last_seq) == (1, 1)
        with in_a_test():
            write(writer)
    assert (cluster.log.last_seq, temporary.log.last_seq) == (1, 2)


@pytest.mark.parametrize(
    "name", [name for name, member in vars(lanyinglog.sync.Client).items() if isinstance(member, property)]
)
def test_each_part_of_a_blocking_client_moves_with_it(cluster, in_a_test, name):
    with connect_blocking(cluster) as client:
        part = getattr(client, name)
        for period in (nullcontext(), in_a_test(), nullcontext()):
            with period:
                assert getattr(part, "_loop", client._loop) is client._loop


def test_a_redirected_clients_subscription_is_blocked_whatever_its_servers(cluster, temporary):
    with connect_blocking(cluster) as client, client.subscribe("t") as messages:
        client.publish("t", "real")
        with redirected(temporary.servers[0]), pytest.raises(NotSent, match="before the test"):
            next(messages)
        assert next(messages).text == "real"


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_what_is_open_on_a_suites_second_cluster_stays_there_while_that_runs(host, temporary, in_a_test):
    with loopback() as second, connect_blocking(second, host) as client:
        push = client.push
        second_loop = client._loop
        with client.publisher() as publisher, client.subscribe("t") as messages:
            with running_temporary(parse_servers(second.servers)), in_a_test():
                publisher.send("t", "stays").wait()
                assert next(messages).text == "stays"
                assert push._loop is second_loop
            with in_a_test():
                publisher.send("t", "moves").wait()
                assert push._loop is client._loop
        assert (second.log.last_seq, temporary.log.last_seq) == (1, 1)


def test_a_publisher_leaves_a_shared_cluster_for_a_test_that_has_its_own(temporary, in_a_test):
    with loopback() as shared, connect_blocking(shared) as client, client.publisher() as publisher:
        addresses = parse_servers(shared.servers)
        with running_temporary(addresses), sharing(addresses), in_a_test():
            publisher.send("t", "x").wait()
        assert (shared.log.last_seq, temporary.log.last_seq) == (0, 1)


def test_a_client_that_a_test_has_made_and_closed_stays_closed(cluster, in_a_test):
    with in_a_test(), connect_blocking(cluster) as client, client.publisher() as publisher:
        publisher.send("t", "x")
    assert publisher.acknowledged == 1
    with running_test(), pytest.raises(NotSent, match="closed"):
        client.publish("t", "x")


def test_the_teardown_of_an_earlier_fixture_reaches_the_cluster_that_its_client_was_made_for(
    cluster, temporary, in_a_test
):
    with connect_blocking(cluster) as earlier, ExitStack() as teardown:
        with in_a_test():
            own = teardown.enter_context(connect_blocking(cluster))
            own.publish("t", "x")
            log = earlier.log("main")
            log.publish("t", "x")
        with pytest.raises(NotSent):
            log.publish("t", "x")
        own.publish("t", "x")
        earlier.publish("t", "x")
    assert (cluster.log.last_seq, temporary.log.last_seq) == (1, 3)


def test_a_client_that_names_a_shared_cluster_keeps_its_subscription(temporary, in_a_test):
    with ExitStack() as session:
        with in_a_test():
            client = session.enter_context(connect_blocking(temporary))
            messages = session.enter_context(client.subscribe("t"))
        with in_a_test():
            client.publish("t", "x")
            assert next(messages).text == "x"


def test_a_thread_that_outlives_its_test_never_reaches_the_real_cluster(cluster, temporary, in_a_test):
    with ThreadPoolExecutor(1) as thread, ExitStack() as stack:
        with in_a_test():
            client = stack.enter_context(connect_blocking(cluster))
            publisher = stack.enter_context(client.publisher())
            unused = client.log("main")
        with running_test(), client:
            publisher.send("t", "meant").wait()
            unused.publish("t", "meant")
            thread.submit(client.publish, "t", "x").result()
            thread.submit(unused.publish, "t", "x").result()
            thread.submit(publisher.send, "t", "x").result().wait()
    assert (cluster.log.last_seq, temporary.log.last_seq) == (2, 3)


def test_a_thread_from_before_a_test_continues_to_read(cluster, in_a_test):
    with connect_blocking(cluster) as client, client.subscribe("t") as messages, ThreadPoolExecutor(1) as thread:
        thread.submit(client.publish, "t", "real").result()
        with in_a_test():
            assert thread.submit(next, messages).result().text == "real"
