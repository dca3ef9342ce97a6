"""The receiving end of a peer link: decodes its messages, and answers round-trip probes and fence requests."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import trio
from msgspec import structs

from lanyinglog.net.inline_poll import Attend
from lanyinglog.net.sockets import clock, source_of
from lanyinglog.node.fence import FENCE
from lanyinglog.node.peer_codec import decode_usual
from lanyinglog.node.rtt import ECHO, echo_of
from lanyinglog.raft.messages import Append, PeerMessage, from_parts
from lanyinglog.wire.frames import Frame, FrameDecoder

EARLY_HEARTBEAT_S = 0.1
"""How often a large append that is still arriving counts as a heartbeat."""
READ_BYTES = 256 << 10


class Inbound:
    """Reads a peer's link, and calls ``receive(message)`` for each message, and ``heard()`` after all messages of one
    read.

    ``decoder`` may already hold data. Reading pauses while ``has_capacity`` returns False.
    """

    def __init__(
        self,
        decoder: FrameDecoder,
        receive: Callable[[PeerMessage], None],
        heard: Callable[[], None],
        has_capacity: Callable[[], bool],
        answer_fence: Callable[[Frame], bytes] | None = None,
    ) -> None:
        self._answer_fence = answer_fence
        self._decoder = decoder
        self._receive = receive
        self._heard = heard
        self._has_capacity = has_capacity
        self._now = clock()
        self.heard_at = self._now()
        self._reply = b""  # still to be sent
        self._has_ended = False

    async def run(self, stream: trio.abc.Stream, attend: Attend, wait_capacity: Callable[[], Awaitable[None]]) -> None:
        """Reads until the other side closes. Raises `ProtocolError`, and the errors of a broken stream."""
        source = source_of(stream)
        assert source is not None, "a link is a socket, with or without TLS"
        self._deliver_frames()
        while not self._has_ended:
            if self._reply:
                await stream.send_all(self._reply)
                self._reply = b""
            await wait_capacity()
            await attend(source[0], partial(self._read, *source))

    def _read(self, descriptor: int, unwrap: Callable[[bytes], bytes] | None) -> bool:
        """Processes what has arrived. Returns False if `run` has to take over."""
        try:
            received = os.read(descriptor, READ_BYTES)
        except BlockingIOError:
            return True
        if not received:
            self._has_ended = True
            return False
        if unwrap is not None:
            received = unwrap(received)
        if not self._decoder.buffered_bytes and (message := decode_usual(received)) is not None:
            self.heard_at = self._now()
            self._receive(message)
            self._heard()
        else:
            self._decoder.feed(received)
            self._deliver_frames()
        return not self._reply and self._has_capacity()

    def _deliver_frames(self) -> None:
        decoder = self._decoder
        frame = decoder.next_frame()
        if frame is None:
            if decoder.coming is not None and self._now() - self.heard_at >= EARLY_HEARTBEAT_S:
                self._early_heartbeat(*decoder.coming)
            return
        self.heard_at = self._now()
        try:
            while frame is not None:
                if frame.kind == ECHO:
                    self._reply = echo_of(frame)
                elif frame.kind == FENCE and self._answer_fence is not None:
                    self._reply = self._answer_fence(frame)
                else:
                    self._receive(from_parts(frame.kind, frame.header, frame.body))
                frame = decoder.next_frame()
        finally:
            self._heard()  # also for the messages before a bad frame

    def _early_heartbeat(self, kind: int, header: Mapping[str, Any]) -> None:
        """Treats the header of a large append as an empty append that preceded it. The leader's heartbeats are queued
        behind the body, and the reply has to wait for it too, so a slow transfer would otherwise cause an election.
        """
        self.heard_at = self._now()
        if kind == Append.kind:
            coming = from_parts(kind, header, b"")
            assert isinstance(coming, Append)
            self._receive(structs.replace(coming, number=max(0, coming.number - 1)))
            self._heard()
