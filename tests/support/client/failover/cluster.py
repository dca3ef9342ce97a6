"""A model of three nodes, two edges and a balancer: who leads, what the log holds, and the faults of a server."""

from __future__ import annotations

import itertools
import math

import trio

from lanyinglog.format.results import Item
from lanyinglog.session.uploads import Uploads
from lanyinglog.wire.replies import Acked
from support.client.failover.session import Session

BALANCER = "192.0.2.100"
HEALTH_CHECK_S = 6.0
"""How long the balancer goes on choosing a frozen node: three checks, 2 s apart. It skips a dead one at once."""
AFTER_KILL_S, AFTER_FREEZE_S = (0.0, 0.1), (0.5, 1.0)
"""When each follower asks for votes (docs/internals/raft.md#failover-time)."""
VOTE_S = 0.02
LEASE_OPENS_S = 0.5
"""A new leader lets workers wait this long (`raft.lease`)."""


class Server:
    """The process of a node or an edge."""

    def __init__(self, cluster, name, ip, *, is_edge=False):
        self.cluster = cluster
        self.name = name
        self.ip = ip
        self.address = f"{ip}:7420"
        self.is_edge = is_edge
        self.is_dead = False
        self.delay_s = 0.0
        self.stopped_at = math.inf
        self.sessions = []
        self.uploads = Uploads()
        self._backlog = []

    @property
    def leads(self):
        return self.is_edge or self is self.cluster.leader

    def accept(self, socket):
        """The kernel does this, even for a stopped process."""
        if self.is_dead:
            return None
        self.sessions.append(Session(self, socket))
        return self.sessions[-1]

    def schedule(self, work):
        """Calls ``work`` when the process gets to it."""
        if self.stopped_at < math.inf:
            self._backlog.append(work)
        else:
            self.cluster.timers.call_later(self.delay_s, work)

    def stop(self):
        self.stopped_at = trio.current_time()

    def resume(self):
        self.stopped_at = math.inf
        while self._backlog:
            self.schedule(self._backlog.pop(0))

    def freeze(self):
        self.stop()
        self.cluster.lose(self, AFTER_FREEZE_S)

    def kill(self):
        self.stop()
        self.is_dead = True
        for session in self.sessions:
            session.reset()
        self.cluster.lose(self, AFTER_KILL_S)


class Cluster:
    """All servers share one log, and one consumer group. ``chance`` is a `random.Random` that the client can't move."""

    def __init__(self, timers, path, chance):
        self.timers = timers
        self.nodes = [Server(self, f"n{number}", f"192.0.2.{number}") for number in (1, 2, 3)]
        self.edges = [Server(self, f"e{number}", f"192.0.2.1{number}", is_edge=True) for number in (1, 2)]
        self.leader = None
        """The leader that the nodes name. It may have failed."""
        self.term = 0
        self.elected = trio.Event()
        self.lease_opens_at = 0.0
        self.in_use = None
        """The server that has last served the client's role."""
        self.log = []
        self.worker = None
        """The session of the worker's latest join."""
        self.acked_jobs = set()
        self.job_acked = trio.lowlevel.ParkingLot()
        self._first_seqs = {}  # by producer and batch number
        self._path = path
        self._chance = chance
        self._round_robin = itertools.cycle(self.nodes)

    @property
    def given_addresses(self):
        if self._path == "balancer":
            return [BALANCER]
        if self._path == "edge":
            return [edge.address for edge in self.edges]
        return [node.address for node in self.nodes]

    def route(self, ip):
        if ip == BALANCER:
            checked_at = trio.current_time() - HEALTH_CHECK_S
            server = next(node for node in self._round_robin if not node.is_dead and node.stopped_at > checked_at)
        elif self._path == "balancer":
            return None
        else:
            server = next(server for server in self.nodes + self.edges if server.ip == ip)
        if not self.term:
            self._elect_first(server)
        return server

    def _elect_first(self, dialled):
        """A reader dials a random node. The path decides whether that one leads, so that all seeds have one case."""
        if self._path in ("direct", "balancer"):
            self._elect(dialled)
        else:
            self._elect(self._other_node(dialled))

    def lose(self, server, timeout_range_s):
        if server is not self.leader:
            return
        self.elected = trio.Event()
        noticed_s = min(self._chance.uniform(*timeout_range_s), self._chance.uniform(*timeout_range_s))
        self.timers.call_later(noticed_s, self._ask_for_votes, self._other_node(server))

    def _other_node(self, server):
        return self._chance.choice([node for node in self.nodes if node is not server])

    def _ask_for_votes(self, candidate):
        self.leader = self.worker = None
        self.lease_opens_at = trio.current_time() + VOTE_S + LEASE_OPENS_S
        self.timers.call_later(VOTE_S, self._elect, candidate)

    def _elect(self, node):
        self.leader = node
        self.term += 1
        self.elected.set()

    def append(self, run):
        """Commits a run of one message."""
        seq = len(self.log) + 1
        self.log.append(Item(seq, seq, 1, memoryview(run)))
        for server in self.nodes + self.edges:
            for session in server.sessions:
                server.schedule(session.send_news)

    def store(self, batch):
        assert batch.count == 1
        identity = batch.producer, batch.number
        is_duplicate = identity in self._first_seqs
        if not is_duplicate:
            self.append(batch.encoded[batch.runs[0].start : batch.runs[0].stop])
            self._first_seqs[identity] = len(self.log)
        seq = self._first_seqs[identity]
        return Acked(seq, 1, seq, is_duplicate)
