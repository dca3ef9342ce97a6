"""docs/protocol.md is true: its tables are the code's, its example is sent like that, and a client needs nothing
else."""

import hashlib
import re
from collections.abc import Iterator
from contextlib import closing
from dataclasses import fields

import pytest
from docs.plain_client import PlainClient
from support.docs.protocol_example import EXAMPLE, PAGE, example
from support.waiting import until
from wire.examples import EXAMPLES

from docs import plain_client as plain
from lanyinglog import errors, sync
from lanyinglog.format.batch import BATCH_BYTES_MAX, DECODED_BYTES_MAX, MESSAGES_MAX, RUNS_MAX
from lanyinglog.log.status import NodeStatus
from lanyinglog.net.websocket import SUBPROTOCOL
from lanyinglog.raft.status import PeerStatus, ReplicaStatus
from lanyinglog.wire import codec as wire
from lanyinglog.wire import replies, requests
from lanyinglog.wire.concurrency import SLOW_REQUESTS_MAX
from lanyinglog.wire.frames import FrameDecoder
from lanyinglog.wire.operations import OPERATIONS


def rows_below(heading: str) -> list[list[str]]:
    """The cells of the first table below ``heading``."""
    lines = PAGE.split(f"\n{heading}\n", 1)[1].splitlines()
    start = next(place for place, line in enumerate(lines) if line.startswith("|"))
    table = []
    for line in lines[start + 2 :]:
        if not line.startswith("|"):
            break
        table.append([cell.strip() for cell in line.strip("|").split("|")])
    return table


SAMPLES = {
    **EXAMPLES,
    requests.Subscribe: requests.Subscribe(
        ("$table.t",), requests.Start(requests.Origin.NEW), 1, 1, key_prefix="", push_bytes=1, progress_s=1
    ),
    replies.Push: replies.Push(0, 0, 0, (), 0, 1),
    replies.Welcome: replies.Welcome(
        1, "n1", "c", None, replies.ConnectionLimits(), web=("127.0.0.1:7620",), routes=7, log_id="1f", edge=True
    ),
}


def test_the_table_of_messages_is_the_codes():
    documented = {row[0]: row[1:] for row in rows_below("## Messages")}
    for kind in (*wire.CLIENT_MESSAGES, *wire.NODE_MESSAGES):
        sender, _, header, body = documented.pop(f"{kind.KIND} `{kind.NAME}`")
        assert sender == ("client" if kind in wire.CLIENT_MESSAGES else "node")
        types = dict(re.findall(r"`(\w+)`: ([^<]*)", header))
        required = {name for name, text in types.items() if not text.endswith("or nil")}
        assert required <= set(SAMPLES[kind].header()) <= set(types), kind.NAME
        assert bool(body) == kind.HAS_BODY
    assert not documented, "these are documented and do not exist"


def test_the_map_of_a_status_is_the_codes():
    text = PAGE[PAGE.index("\n- `status`: ") : PAGE.index("\n- `ping`: ")]
    shapes = (NodeStatus, ReplicaStatus, PeerStatus)
    names = {field.name for shape in shapes for field in fields(shape)} - {"replica"}
    roles = {"leader", "follower", "candidate", "learner", "stranger", "voter"}
    assert set(re.findall(r"`(\w+)`", text)) == names | roles | {"status"}


def test_each_verb_has_its_arguments_with_their_limits_and_its_answer():
    documented = {row[0].strip("`"): row[3:] for row in rows_below("### Verbs")}
    for verb, operation in OPERATIONS.items():
        names = [re.findall(r"`(\w+)`: ", cell) for cell in documented[verb]]
        assert names == [list(operation.takes), list(operation.gives)]
    assert "`max_deliver`: integer (0 to 1,000), or nil" in documented["group_set"][0]


def test_the_table_of_errors_is_the_codes():
    documented = {row[0].strip("`"): row[1] for row in rows_below("## Errors")}
    assert documented == {code: kind.outcome.value for code, kind in errors.BY_CODE.items()}


def test_limits_named_in_the_text_are_the_codes():
    words = " ".join(PAGE.split())
    assert f"at most {replies.FRAME_BYTES_MAX:,} bytes" in words
    assert f"the first frame of a client at most {requests.HELLO_BYTES_MAX:,}" in words
    assert f"number of runs, 1 to {RUNS_MAX:,}" in words
    assert f"the number of messages, 1 to {MESSAGES_MAX:,}" in words
    assert f"`filters` (1 to {requests.FILTERS_MAX})" in words
    assert f"the subprotocol `{SUBPROTOCOL}`" in words
    assert SLOW_REQUESTS_MAX == 4 and "may wait for four answers" in words
    assert BATCH_BYTES_MAX == 1 << 20 and "At most 1 MiB in all" in words
    assert DECODED_BYTES_MAX == 64 << 20 and "at most 64 MiB" in words


# ------------------------------------------------------------------------------------------------------ the example


@pytest.mark.parametrize("title", EXAMPLE)
def test_the_example_is_what_is_sent(title: str):
    request, message = EXAMPLE[title]
    data = example(title)
    assert wire.to_frame(message, request) == data
    decoder = FrameDecoder(frame_bytes_max=replies.FRAME_BYTES_MAX)
    decoder.feed(data)
    frame = decoder.next_frame()
    assert frame is not None and frame.request == request
    assert wire.from_frame(frame) == message


def test_the_bytes_of_the_example_never_change():
    """The page follows the encoder, but clients that were written from it do not."""
    digest = hashlib.sha256(b"".join(map(example, EXAMPLE))).hexdigest()
    assert digest == "1651bf2ca8b82c490bdf4fe350f537735ff79ef289030ec1efe8b182a936f84a"


# ---------------------------------------------------------------------------------------------- the page suffices
@pytest.fixture
def client(node_port: int) -> Iterator[PlainClient]:
    client = PlainClient("127.0.0.1", node_port)
    yield client
    client.close()


def test_a_client_written_from_the_page_publishes_and_reads(client: PlainClient):
    producer = bytes(range(16))
    runs = [plain.encode_run("orders.eu", [b"one", b"two"]), plain.encode_run("orders.中国", [b"three"])]
    batch = plain.encode_batch(producer, 1, runs)
    kind, request, acked, _ = client.ask(plain.PUBLISH, 7, {"log": "main"}, batch)
    assert (kind, request, acked["first_seq"], acked["count"], acked["duplicate"]) == (plain.ACKED, 7, 1, 3, False)
    again = client.ask(plain.PUBLISH, 8, {"log": "main"}, batch)[2]
    assert again == {**acked, "duplicate": True}
    skipping = client.ask(plain.PUBLISH, 9, {"log": "main"}, plain.encode_batch(producer, 3, runs))
    assert skipping[0] == plain.ERROR and skipping[2]["code"] == "batch_out_of_order"

    asked = {"log": "main", "filters": ["orders.*"], "start": {"seq": 2}, "credit_messages": 9, "credit_bytes": 9_999}
    kind, request, subscribed, _ = client.ask(plain.SUBSCRIBE, 10, asked)
    assert (kind, request, subscribed) == (plain.SUBSCRIBED, 10, {"next_seq": 2, "last_seq": 3})
    kind, request, header, body = client.receive()
    assert (kind, request, header["prev"], header["through"]) == (plain.PUSH, 10, 1, 3)
    timestamp = acked["timestamp"]
    assert plain.decode_push(header, body) == [
        (2, timestamp + 1, "orders.eu", b"two"),
        (3, timestamp + 2, "orders.中国", b"three"),
    ]


def test_a_refused_batch_costs_no_other_one_and_doubles_none(client: PlainClient):
    """Meanwhile copies of all that was sent arrive again and again, as from a node that was paused with them."""
    damaged = plain.encode_run("t", [b"refused"])[:-1] + b"X"
    batches = [[damaged if place == 2 else plain.encode_run("t", [b"%d" % place])] for place in range(8)]
    producer = plain.Producer(client)
    refused = []
    for size in (5, 1, 1, 5):
        answers = producer.publish(batches[:size])
        refused += [answer["code"] for answer in answers if "code" in answer]
        del batches[: len(answers)]
        for copy in producer.sent:
            client.ask(plain.PUBLISH, 1, {"log": "main"}, copy)
    assert (batches, refused) == ([], ["bad_batch"])

    asked = {"log": "main", "filters": ["t"], "start": {"first": True}, "credit_messages": 99, "credit_bytes": 9_999}
    last_seq = client.ask(plain.SUBSCRIBE, 2, asked)[2]["last_seq"]
    seen: list[bytes] = []
    while len(seen) < last_seq:
        _, _, header, body = client.receive()
        seen += [payload for *_, payload in plain.decode_push(header, body)]
    assert seen == [b"%d" % place for place in range(8) if place != 2]


def test_a_subscriber_that_resumes_notices_what_retention_has_removed(client: PlainClient, node_port: int):
    producer = plain.Producer(client)
    for number in range(1, 9):
        producer.publish([[plain.encode_run("t", [b"%d" % number])]])
    with sync.connect(f"127.0.0.1:{node_port}") as operator:
        operator.set_retention(messages=3)
        until(lambda: operator.status()[0]["first_seq"] == 6)

    with closing(PlainClient("127.0.0.1", node_port)) as resuming, pytest.raises(plain.Trimmed) as trimmed:
        plain.Subscription(resuming, ["t"], 2)
    subscription = plain.Subscription(client, ["t"], trimmed.value.first_seq)
    seen = []
    while subscription.position < 8:
        seen += [payload for *_, payload in subscription.next_push()]
    assert seen == [b"6", b"7", b"8"]


def test_a_damaged_header_costs_the_connection_and_says_so(client: PlainClient):
    client._socket.sendall(bytes.fromhex("0c000000 08 00 0000 01000000 00000000"))
    kind, request, header, _ = client.receive()
    assert (kind, request, header["code"], header["outcome"]) == (plain.ERROR, 0, "protocol", "definite")
