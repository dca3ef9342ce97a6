"""The clients' watches of presence at scripted nodes: both give the same changes across connections."""

from __future__ import annotations

import pytest
from client.loopback import loopback
from support.client.scripted_nodes import node
from support.web.script_results import result_of
from web.node import needs_node

from lanyinglog import sync
from lanyinglog.errors import Forbidden, Outcome
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.presence import PresenceUpdate, WatchPresence
from lanyinglog.wire.replies import Error, Unsubscribed
from lanyinglog.wire.requests import Unsubscribe


def update(joined="", left="", *, count, settled=True):
    return PresenceUpdate((list(joined), list(left)), count, count > 1_000, settled)


ELSEWHERE, FORBIDDEN = (Error(code, Outcome.DEFINITE, "because") for code in ("no_leader", "forbidden"))
STEPS = [
    # The updates of a connection, and what the reader then gets. It reads again after each error.
    ([update("ab", count=2), FORBIDDEN], [("a", True, 2), ("b", True, 2)]),
    ([update(count=0, settled=False), ELSEWHERE], None),
    ([update("c", count=1, settled=False), FORBIDDEN], [("c", True, 3)]),
    ([update("c", count=1, settled=False), update("a", count=2), FORBIDDEN], [("b", False, 2)]),
    ([update(count=1_500), FORBIDDEN], [(None, True, 1_500)]),
    ([update("a", count=1, settled=False), update(count=1_200, settled=False), FORBIDDEN], []),
    ([update(count=1_200), FORBIDDEN], [(None, False, 1_200)]),
    ([update("ad", count=2), update(count=1_001), update("", "d", count=1), FORBIDDEN], [("c", False, 1)]),
]
EXPECTED = [changes for _, changes in STEPS if changes is not None]


def scripted():
    connections = iter(frames for frames, _ in STEPS)
    return node(
        {
            WatchPresence: lambda request, _: [b"".join(to_frame(one, request) for one in next(connections))],
            Unsubscribe: lambda request, _: [to_frame(Unsubscribed(), request)],
        }
    )


def until_forbidden(changes):
    found = []
    with pytest.raises(Forbidden):
        found.extend((one.user, one.online, one.count) for one in changes)
    return found


def test_python_gets_the_differences():
    with loopback() as cluster, sync.connect(cluster.serve(scripted())) as client, client.presence("t") as changes:
        assert [until_forbidden(changes) for _ in EXPECTED] == EXPECTED


@needs_node
def test_javascript_gets_the_same():
    with loopback() as cluster:
        found = result_of(None, "presence", cluster.serve(scripted()))
    assert found == [[list(change) for change in changes] for changes in EXPECTED]
