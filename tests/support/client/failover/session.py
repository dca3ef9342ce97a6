"""What a modelled server says on one connection. A frame that the model lacks fails the test.

A role has one message on its way at a time, so credit is ignored. The only worker is never evicted.
"""

from __future__ import annotations

from functools import partial

import trio

from lanyinglog.errors import NotLeader, Unavailable
from lanyinglog.format.batch import parse_published
from lanyinglog.format.lineage import Era
from lanyinglog.format.tables import Row
from lanyinglog.log.status import NodeStatus
from lanyinglog.raft.status import PeerStatus, ReplicaStatus
from lanyinglog.wire import groups, replies, requests
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.parts import PartReceived, PublishPart
from lanyinglog.wire.tables import RowsGet, RowsReply
from support.client.failover.network import CLIENT_HELLO_BYTES, FINISHED_BYTES, SERVER_HELLO_BYTES, TICKETS_BYTES

HEALTH = {"padding": "x" * 900}
"""As large as the health report in a real node's status."""
BEGIN_MS = 125  # `raft.lease.BEGIN_SHARE`


class Session:
    def __init__(self, server, socket):
        self._server = server
        self._cluster = server.cluster
        self._socket = socket
        self._is_open = True
        self._tls_flights = [(CLIENT_HELLO_BYTES, SERVER_HELLO_BYTES), (FINISHED_BYTES, TICKETS_BYTES)]
        self._wire = Connection(ConnectionRole.NODE)
        self._pushed = {}  # the last seq of each subscription, by request
        self._work_request = None
        self._attempt = 0
        self._held = set()
        self._delivered = 0
        self._wanted = 0

    def arrive(self, packet):
        self._server.schedule(partial(self._read, packet))

    def close(self):
        self._is_open = False
        self._socket.down.unsent.clear()

    def reset(self):
        if self._is_open:
            self.close()
            self._socket.down.signal(self._socket.end)

    def _write(self, content):
        if self._is_open:
            self._socket.down.send(content, self._socket.arrive)

    def _reply(self, request, message):
        self._write(self._wire.send(message, request))

    def _read(self, packet):
        if self._socket.has_tls and self._tls_flights:
            expected_bytes, answer_bytes = self._tls_flights.pop(0)
            packet = packet[expected_bytes:]
            self._write(bytes(answer_bytes))
        for request, message in self._wire.receive(packet):
            self._answer(request, message)

    def _answer(self, request, message):
        server, cluster = self._server, self._cluster
        reply = partial(self._reply, request)
        match message:
            case requests.Hello():
                reply(_welcome(server))
            case requests.Status():
                reply(replies.StatusReply(_status(server)))
            case requests.Ping():
                reply(replies.Pong())
            case requests.Publish() | groups.Work() if not server.leads:
                reply(replies.Error.of(NotLeader("this node is not the leader", hint=_leader_client(server))))
            case requests.Publish():
                self._note_use()
                reply(cluster.store(parse_published(message.batch)))
            case PublishPart():
                uploaded = server.uploads.add(None, message, trio.current_time())
                if isinstance(uploaded, bytes):
                    self._answer(request, requests.Publish(uploaded))
                else:
                    reply(PartReceived(uploaded))
            case RowsGet():
                self._note_use()
                reply(RowsReply([Row(key, key.encode(), 1, 1, {}) for key in message.keys], 1))
            case requests.Subscribe():
                self._note_use()
                next_seq = max(message.start.value, 1)
                self._pushed[request] = next_seq - 1
                reply(replies.Subscribed(next_seq, len(cluster.log)))
            case requests.Unsubscribe():
                self._pushed.pop(request, None)
                reply(replies.Unsubscribed())
            case groups.Work() if trio.current_time() < cluster.lease_opens_at:
                cluster.timers.call_at(cluster.lease_opens_at, server.schedule, partial(self._answer, request, message))
            case groups.Work():
                self._join(request, message)
            case groups.Want():
                self._wanted = message.in_all
            case groups.Settle():
                self._settle(request, message)
            case _:
                assert isinstance(message, requests.Credit | groups.Begin), f"the model lacks {message}"
        self.send_news()

    def _note_use(self):
        if self._is_open:
            self._cluster.in_use = self._server

    def _join(self, request, work):
        replaced = replies.Error.of(Unavailable("another connection of this worker has joined: join again"))
        previous = self._cluster.worker
        if previous is not None:
            if previous._attempt > work.attempt:
                self._reply(request, replaced)
                return
            previous._server.schedule(partial(previous._reply, previous._work_request, replaced))
        self._note_use()
        self._cluster.worker = self
        self._work_request = request
        self._attempt = work.attempt
        self._delivered = self._wanted = 0
        self._held = {item.first_seq for item in self._cluster.log if item.first_seq in work.held}
        options = {"mode": "shared", "ack_timeout_s": 60, "max_deliver": 10, **work.options}
        working = groups.Working(options, "1", BEGIN_MS, _clock_ms(), number=1, reports=True, fences=True, wants=True)
        self._reply(request, working)

    def _settle(self, request, settle):
        if self._cluster.worker is not self:
            return
        for ack in settle.acks:
            if ack.kind is groups.AckKind.ACK:
                self._cluster.acked_jobs.update(range(ack.start, ack.stop))
                self._cluster.job_acked.unpark_all()
            elif ack.kind is groups.AckKind.RELEASE:
                self._held.difference_update(range(ack.start, ack.stop))
        self._reply(request, groups.Settled(settle.number, _clock_ms()))

    def send_news(self):
        """Sends the messages and jobs that this connection lacks."""
        log = self._cluster.log
        for request, prev in self._pushed.items():
            if prev < len(log):
                self._write(replies.encode_push(request, prev=prev, through=len(log), items=log[prev:])[0])
                self._pushed[request] = len(log)
        if self._cluster.worker is not self:
            return
        for seq, item in enumerate(log, 1):
            is_wanted = self._wanted is None or self._delivered < self._wanted
            if is_wanted and seq not in self._held | self._cluster.acked_jobs:
                self._held.add(seq)
                self._delivered += 1
                run = groups.DeliveredRun([(seq, seq + 1)], seq, seq, 1, bytes(item.run))
                self._reply(self._work_request, groups.Deliver(_clock_ms(), (run,)))


def _clock_ms():
    return int(trio.current_time() * 1_000)


def _leader_client(server):
    if server.is_edge or server.cluster.leader is None:
        return None
    return server.cluster.leader.address


def _welcome(server):
    web = ()
    if not server.is_edge:
        web = tuple(f"{node.ip}:7620" for node in server.cluster.nodes)
    limits = replies.ConnectionLimits()
    return replies.Welcome(
        1, server.name, "model", _leader_client(server), limits, lineage=(Era(1, 1),), web=web, edge=server.is_edge
    )


def _status(server):
    """An edge presents itself as the leader, and names no node."""
    cluster = server.cluster
    last = len(cluster.log)
    if server.is_edge:
        replica = ReplicaStatus(server.name, "leader", cluster.term, server.name, last, last, last, (), None, {}, {})
        return NodeStatus(replica, "main", 1, "", "", None, 1, last, False, 0, {}).as_dict() | {"edge": True}
    role, match, lag = "follower", None, None
    if server.leads:
        role, match, lag = "leader", last, 0
    others = [node for node in cluster.nodes if node is not server]
    peers = {node.name: PeerStatus(match, lag, None, not node.is_dead, node.address) for node in others}
    members = {node.name: "voter" for node in cluster.nodes}
    leader = cluster.leader and cluster.leader.name
    replica = ReplicaStatus(server.name, role, cluster.term, leader, last, last, last, (), None, peers, members)
    addresses = server.address, f"{server.ip}:7520", _leader_client(server)
    return NodeStatus(replica, "main", 1, *addresses, 1, last, False, 0, HEALTH).as_dict()
