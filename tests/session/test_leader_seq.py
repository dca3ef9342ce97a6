"""A node asks the leader once for all reads that have arrived, and no read uses an earlier question."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from lanyinglog.errors import NoLeader, NotLeader
from lanyinglog.raft.read_index import Witness
from lanyinglog.remote.node_link import NodeLink
from lanyinglog.session.leader_seq import LeaderSeq, LeaderWait
from lanyinglog.wire.replies import NewestReply

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("autojump_clock")]


class Follower:
    """A node whose leader answers each question after half a second, with the seq that it had when it was asked."""

    name = "main"

    def __init__(self, monkeypatch):
        self.leader_client, self.frozen = "a:1", set()
        self.seq, self.term = 1, 3
        self.questions, self.opened = [], []
        self.elected = trio.Event()
        monkeypatch.setattr(NodeLink, "open", self._open)
        self.newest = LeaderSeq(self, self, None, None, "n2").newest

    async def _open(self, address, credentials, log):
        self.opened.append(str(address))
        if str(address) in self.frozen:
            await trio.sleep_forever()
        return self

    async def ask(self, message, within_s):
        self.questions.append(message)
        seq = self.seq
        await trio.sleep(0.5)
        return NewestReply(seq)

    async def aclose(self):
        await trio.lowlevel.checkpoint()

    async def newest_seq(self):
        raise NotLeader("it follows")

    def as_witness(self):
        return Witness("n2", self.term)

    async def wait_leader(self):
        await self.elected.wait()


@pytest.fixture
def node(monkeypatch):
    return Follower(monkeypatch)


async def test_reads_share_a_question_that_is_sent_after_they_have_arrived(node):
    answers = []

    async def read():
        answers.append(await node.newest())

    async with trio.open_nursery() as nursery:
        for node.seq, node.term in ((1, 3), (2, 4)):
            for _ in range(10):
                nursery.start_soon(read)
            await wait_all_tasks_blocked()
    assert answers == [1] * 10 + [2] * 10
    assert [(asked.node, asked.term) for asked in node.questions] == [("n2", 3), ("n2", 4)]


async def test_a_caller_that_gives_up_keeps_the_connection_open(node):
    with trio.move_on_after(0.1):
        await node.newest()
    assert await node.newest() == 1 and node.opened == ["a:1"]


async def test_a_read_moves_from_a_frozen_leader_to_its_successor(node):
    async def elect():
        await trio.sleep(0.7)
        node.leader_client = "b:1"
        node.elected.set()

    node.frozen.add("a:1")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(elect)
        assert await LeaderWait(node.newest).newest_within(2) == 1
    assert node.opened == ["a:1", "b:1"]


async def test_without_a_leader_a_read_waits_and_then_names_the_cause(node):
    node.leader_client = None
    with pytest.raises(NoLeader, match="within 2 s: no leader is known"):
        await LeaderWait(node.newest).newest_within(2)


async def test_only_one_of_the_reads_that_wait_for_a_leader_repeats_its_question():
    questions, answers = [], []

    async def ask():
        questions.append(trio.current_time())
        await trio.lowlevel.checkpoint()
        if trio.current_time() < elected_at:
            raise NotLeader("it follows")
        return 7

    async def read():
        answers.append(await wait.newest_within(10))

    wait, began = LeaderWait(ask), trio.current_time()
    elected_at = began + 5
    async with trio.open_nursery() as nursery:
        for _ in range(500):
            nursery.start_soon(read)
    assert answers == [7] * 500
    assert sum(began < at < elected_at for at in questions) < 200
