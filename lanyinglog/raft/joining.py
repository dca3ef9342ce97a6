"""Safe startup of a node with an empty data directory, which may be new or may have lost its disk.

Raft's safety depends on persistent state: votes and acknowledged entries. A node that lost its disk could vote twice in
a term, acknowledge entries to a stale leader, or help elect a leader that lacks an entry which it had acknowledged. The
node can't know what it promised, but the others can bound it. So it recovers in two steps:

1. It repeatedly asks every other member for its term, and ignores all other messages until all have responded. Any
   candidate that asked for its vote had first persisted its own term, and so had every leader that it followed. So the
   highest term of all members covers every promise. The node adopts that term without voting in it. From then on it
   stores and acknowledges entries from leaders of that term or a later one.
2. It neither votes nor stands for election until its log has reached the last entry that a leader had at the time of
   the request. A leader has every committed entry, and so every entry that this node may have helped to commit.

In step 1 the node knows the members only from its settings, and from the part of the log that it had got before a
restart. Both may be outdated, so the responses also list voters that it must ask too, and nodes that were removed. It
neither waits for removed nodes nor listens to them, so promises to them do not matter. It does wait for a name in its
settings that no response lists as a voter (`Joining.unlisted`): the entry that promoted that node may have existed only
on the lost disk and on that node's own. Only the operator knows that it never ran.

If the logs of all other members are empty, nothing can have been committed, because a majority has every committed
entry. So a new cluster skips step 2. The price is that all members must be up once for the cluster to bootstrap, and
that a node that lost its disk can't rejoin while another member is down. With three nodes, any safe rule needs that.
The first voters must all list the same names, or two majorities might not overlap. And a node that has other evidence
that the log has existed neither begins it again, nor tells others that it is empty.

A node whose settings say that it is being **added** under a new name has promised nothing, and a cluster that replaces
a dead machine can't wait for that machine. So such a node asks only a majority. If it had ever been a voter, at least
one of them would say so, and the rules above would apply. Otherwise it adopts the highest reported term and is done. It
counts for no quorum until an entry promotes it to voter, which happens when it has the whole log.

There are two assumptions. No second node loses its disk before the first has recovered, unless a majority of the others
keeps theirs. And nobody replaces a directory with an older copy. That shows only while the leader is still in
office to which the node had acknowledged more (`Reminder`). The node then keeps its log, and takes both steps.

Responses echo the request's number, so that stale ones do not count. A number that is new to a leader means that the
node has nothing, and the leader sends it the log. Appends are lost while the node ignores them, so once it listens it
asks with a new number, and the leader retransmits at once. There is no clock and no disk here.
"""

from __future__ import annotations

from collections.abc import Iterable

from lanyinglog.raft.messages import Join, Joined


class Joining:
    """The state of a node that joins with an empty directory: whom it asks, and what they have answered. ``number`` is
    random, and new at every start. ``fresh`` means that the node is being added. ``voters`` are those with which it
    would begin a new log, unless that ``has_existed``.
    """

    def __init__(
        self,
        *,
        node: str,
        peers: Iterable[str],
        number: int,
        fresh: bool = False,
        voters: frozenset[str] = frozenset(),
        has_existed: bool = False,
    ) -> None:
        self.has_existed = has_existed
        self._voters = voters
        self._newest: dict[str, Joined] = {}
        self._node = node
        self.peers = frozenset(peers)
        """The nodes to ask."""
        self.departed: frozenset[str] = frozenset()
        """The nodes that were removed, according to the responses."""
        self._fresh = fresh
        self._number = number
        self._terms: dict[str, int] = {}
        self._blank: dict[str, bool] = {}
        self._listed: set[str] = set()  # voters, according to nodes that have a log
        self._goal: tuple[int, int] | None = None

    def question(self, term: int) -> Join:
        """The request to send to every other member, at every heartbeat."""
        return Join(term, self._number, tuple(sorted(self.peers)))

    def answered(self, sender: str, answer: Joined) -> None:
        """Handles a member's response. The leader's also says how much of the log the node needs."""
        was_waiting = not self.heard_enough
        if answer.number != self._number or sender not in self.peers:
            # An answer to an earlier question may be older than the promises that this node has forgotten.
            return
        self.departed |= self.peers.intersection(answer.departed)
        self.peers = self.peers.union(answer.voters) - self.departed - {self._node}
        self._terms[sender] = max(answer.term, self._terms.get(sender, 0))
        self._newest[sender] = answer
        self._blank.setdefault(sender, answer.blank)
        if not answer.blank:
            self._listed.update(answer.voters)
        if answer.votes:
            # A voter may have made promises, whatever its settings say.
            self._fresh = False
        newer = self._goal is None or self._goal[0] < answer.term
        if answer.leads and newer:
            self._goal = (answer.term, answer.last)
        if was_waiting and self.heard_enough:
            # From now on, only answers to questions that are sent after step 1 count.
            self._number += 1

    @property
    def heard_enough(self) -> bool:
        """Whether enough members have answered (step 1), so that the node may store and acknowledge entries."""
        if self._fresh:
            return 2 * len(self.peers & self._terms.keys()) > len(self.peers)
        return self.peers <= self._terms.keys()

    @property
    def missing(self) -> list[str]:
        return sorted(self.peers - self._terms.keys())

    @property
    def has_seen_log(self) -> bool:
        """Whether a response has shown that the cluster is not new."""
        return self.has_existed or not all(self._blank.values())

    @property
    def is_log_lost(self) -> bool:
        """Whether the log has existed, and no other node has it."""
        return self.heard_enough and self.has_seen_log and all(answer.last <= 1 for answer in self._newest.values())

    @property
    def is_unknown(self) -> bool:
        """Whether a leader has said that this node is no voter."""
        return any(answer.leads and not answer.votes for answer in self._newest.values())

    @property
    def disagreeing(self) -> list[str]:
        """The voters that count other voters than this node does."""
        others = self._voters - {self._node}
        answers = {name: answer for name, answer in self._newest.items() if name in others}
        return sorted(name for name, answer in answers.items() if not answer.votes or set(answer.voters) != others)

    @property
    def unlisted(self) -> list[str]:
        """The nodes that have not answered, and that this node's settings list as voters, but no response does."""
        return [name for name in self.missing if name not in self._listed] if self._listed else []

    @property
    def term(self) -> int:
        """The highest term of any member. No promise was made in a later one."""
        return max(self._terms.values(), default=0)

    def is_done(self, *, term: int, reached: int) -> bool:
        """Whether the node may vote. It is in ``term``, and has the leader's log on disk up to ``reached``."""
        if not self.heard_enough:
            return False
        is_new = not self.has_existed and all(map(self._blank.get, self.peers))
        if self._fresh or (is_new and not self.disagreeing):
            # This node has never voted, or nothing was ever committed. So it has no entries to recover.
            return True
        # ``reached`` counts in the log of this term's leader, so the goal must be that leader's too.
        return self._goal is not None and self._goal[0] == term and reached >= self._goal[1]


class Newcomers:
    """The responder's side: the joining nodes, their request numbers, and how much of the log each needs.

    A node asks at every heartbeat until it may vote. That needs a leader's response, which can be lost. So a leader
    relies on a joining node only after its requests have stopped.
    """

    def __init__(self) -> None:
        self._asked: dict[str, tuple[int, int]] = {}
        self._asked_at: dict[str, float] = {}

    def asked(self, name: str, number: int, last: int, now: float) -> bool:
        """Records a request while our log ends at ``last``. True if its number is new, so ``name`` has nothing."""
        known, goal = self._asked.get(name, (0, 0))
        self._asked[name] = number, max(last, goal if known == number else 0)
        self._asked_at[name] = now
        return known != number

    def goal(self, name: str) -> int:
        """The entry that ``name`` must have before a leader counts on it, or 0 if it never asked."""
        return self._asked.get(name, (0, 0))[1]

    def still_asks(self, name: str, now: float, *, silence_s: float) -> bool:
        """Whether ``name`` has asked within the last ``silence_s``, and so may not vote yet."""
        return name in self._asked_at and now - self._asked_at[name] < silence_s
