"""The short way for usual messages reads nothing that the general way would refuse, or read otherwise."""

from __future__ import annotations

import pytest
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from lanyinglog.errors import ProtocolError
from lanyinglog.net.inline_poll import attend_alone
from lanyinglog.node.peer_codec import Encoder, decode_usual
from lanyinglog.node.peer_receiver import Inbound
from lanyinglog.raft.messages import (
    PEER_FRAME_BYTES_MAX,
    Append,
    Appended,
    Committed,
    PeerMessage,
    from_parts,
    to_parts,
)
from lanyinglog.store.types import Entry, entry_crc
from lanyinglog.wire.frames import HEAD_BYTES, FrameDecoder, encode_packed_head

NUMBERS = st.integers(0, 2**63 - 2)


def entry(index: int, term: int, command: bytes) -> Entry:
    return Entry(index, term, command, entry_crc(index, term, command))


def append(term: int, number: int, prev: int, prev_term: int, commit: int, command: bytes) -> Append:
    return Append(term, number, prev, prev_term, commit, (entry(prev + 1, term, command),))


APPEND, APPENDED = append(5, 9, 17, 4, 16, b"17 lots"), Appended(5, 9, True, 18, 19, False)
USUAL = [APPEND, APPENDED, Committed(5, 18)]


def frame_of(message: PeerMessage) -> bytes:
    return b"".join(Encoder()(message))


def in_general(data: bytes) -> PeerMessage | None:
    decoder = FrameDecoder(frame_bytes_max=PEER_FRAME_BYTES_MAX)
    decoder.feed(data)
    try:
        frame = decoder.next_frame()
        return frame and from_parts(frame.kind, frame.header, frame.body)
    except ProtocolError:
        return None


@given(
    st.builds(append, *[NUMBERS] * 5, st.binary(min_size=1))
    | st.builds(Appended, NUMBERS, NUMBERS, st.just(True), NUMBERS, NUMBERS, st.booleans())
    | st.builds(Committed, NUMBERS, NUMBERS)
)
def test_both_ways_read_what_was_sent(message: PeerMessage) -> None:
    assert decode_usual(frame_of(message)) == in_general(frame_of(message)) == message


@pytest.mark.parametrize("message", USUAL)
def test_the_fixed_form_has_every_field(message: PeerMessage) -> None:
    """A new field with a default would be left out in silence."""
    decoder = FrameDecoder(frame_bytes_max=PEER_FRAME_BYTES_MAX)
    decoder.feed(frame_of(message))
    kind, header, body = to_parts(message)
    assert decoder.next_frame() == (kind, 0, header, b"".join(body))


def test_a_refusal_stays_one() -> None:
    refusal = structs.replace(APPENDED, success=False)
    assert (decode_usual(frame_of(refusal)), in_general(frame_of(refusal))) == (None, refusal)


@pytest.mark.parametrize("message", USUAL)
def test_only_one_whole_frame_takes_the_short_way(message: PeerMessage) -> None:
    frame = frame_of(message)
    assert [size for size in range(2 * len(frame) + 1) if decode_usual((2 * frame)[:size])] == [len(frame)]


@pytest.mark.parametrize("message", USUAL)
def test_a_flipped_bit_is_noticed_and_a_forged_one_means_the_same_both_ways(message: PeerMessage) -> None:
    frame = frame_of(message)
    body_at = HEAD_BYTES + frame[6]
    for bit in range(8 * len(frame)):
        flipped = (int.from_bytes(frame) ^ 1 << bit).to_bytes(len(frame))
        assert decode_usual(flipped) is None
        header, body = flipped[HEAD_BYTES:body_at], flipped[body_at:]
        forged = encode_packed_head(message.kind, 0, header, len(body)) + body
        assert decode_usual(forged) in (None, in_general(forged))


@pytest.mark.parametrize(
    "message",
    [
        append(5, 9, 17, 4, 16, b""),
        append(5, 9, 2**63 - 1, 4, 16, b"x"),
        structs.replace(APPEND, entries=(entry(18, 2**63, b"x"),)),
    ],
)
def test_both_ways_refuse_an_entry_out_of_bounds(message: Append) -> None:
    assert decode_usual(frame_of(message)) is in_general(frame_of(message)) is None


@pytest.mark.trio
async def test_a_payload_that_looks_like_a_frame_is_not_taken_for_one() -> None:
    """Anybody may publish such bytes, and TCP may cut the stream right before them."""
    inner = frame_of(APPEND)
    outer = append(5, 8, 16, 4, 16, inner)
    heard: list[PeerMessage] = []
    inbound = Inbound(FrameDecoder(frame_bytes_max=PEER_FRAME_BYTES_MAX), heard.append, lambda: None, lambda: True)
    near, far = map(trio.SocketStream, trio.socket.socketpair())
    async with near, trio.open_nursery() as nursery, far:
        nursery.start_soon(inbound.run, near, attend_alone, trio.lowlevel.checkpoint)
        await far.send_all(frame_of(outer).removesuffix(inner))
        await trio.testing.wait_all_tasks_blocked()
        await far.send_all(inner)
    assert heard == [outer]
