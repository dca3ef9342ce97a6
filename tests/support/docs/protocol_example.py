"""The example of the protocol's page."""

import re

from lanyinglog.format.batch import encode_batch
from lanyinglog.format.results import Item
from lanyinglog.wire import replies, requests
from lanyinglog.wire.base import WireMessage
from support.encoded_runs import OutgoingMessage, encode_run
from support.manual import site_page

PAGE = site_page("protocol.md")


def example(title: str) -> bytes:
    """The bytes of one block, whose lines say where each part is."""
    block = re.search(rf"sends `{title}`:\n\n```text\n(.*?)```", PAGE, re.S)
    assert block is not None
    data = b""
    for line in re.findall(r"^ {0,3}\d.*", block[1], re.M):
        assert int(line[:4]) == len(data), f"the line {line!r} is at {len(data)}"
        data += bytes.fromhex(line[6:53])
    return data


RUN = encode_run("orders.eu", [OutgoingMessage(b"17 lots", key=b"42"), OutgoingMessage(b"hi")])
FEATURES = ("ask", "groups", "backup")
TIMESTAMP = 1_795_471_240_012_254_802
EXAMPLE: dict[str, tuple[int, WireMessage]] = {
    "hello": (0, requests.Hello(client="example", features=FEATURES)),
    "welcome": (0, replies.Welcome(1, "n1", "orders", "127.0.0.1:7420", replies.ConnectionLimits(), features=FEATURES)),
    "publish": (1, requests.Publish(encode_batch(bytes(range(16)), 1, [RUN]))),
    "acked": (1, replies.Acked(1, 2, TIMESTAMP)),
    "subscribe": (2, requests.Subscribe(("orders.>",), requests.Start(requests.Origin.FIRST), 1000, 1 << 20)),
    "subscribed": (2, replies.Subscribed(1, 2)),
    "push": (2, replies.Push(0, 2, 2, (Item(1, TIMESTAMP, 2, memoryview(RUN)),), 20 + len(RUN))),
    "credit": (2, requests.Credit(2, 20 + len(RUN))),
}
