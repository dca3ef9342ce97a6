"""The receiving end of a feed, given frames that no correct node sends, or sends late."""

from __future__ import annotations

import pytest
from msgspec import structs
from support.encoded_runs import encode_columns

from lanyinglog.errors import NoLeader, ProtocolError, UnsupportedVersion
from lanyinglog.format import codec
from lanyinglog.format.lineage import Era
from lanyinglog.format.results import Item
from lanyinglog.remote.feed_encoder import FeedEncoder
from lanyinglog.remote.follower import RESUME_S_MAX, FeedFollower
from lanyinglog.remote.run_columns import in_columns
from lanyinglog.remote.source import ACCESS, GROUPS, PURGES
from lanyinglog.wire.codec import from_frame
from lanyinglog.wire.feed import FeedRows, FeedState, Follow
from lanyinglog.wire.frames import FrameDecoder
from lanyinglog.wire.replies import encode_push

FIRST, RESTORED = (Era(1, 1),), (Era(1, 1), Era(2, 4))
STATE = FeedState(FIRST, 20, 17, 1, 10, 10, silent_us=0, echo_us=0, values={"wall": [0, 0, 0, [], 0.0]})
RUN = encode_columns("a", [b"x"])


def begin(follower: FeedFollower, state: FeedState = STATE) -> FeedFollower:
    follower.follow(0)
    for table in (ACCESS, PURGES, GROUPS, "of a later version"):
        follower.receive(FeedRows(table, True, []), 0)
    follower.receive(state, 0)
    return follower


def push(prev: int, through: int, seqs, run: bytes = RUN):
    items = [Item(seq, seq, 1, memoryview(run)) for seq in seqs]
    decoder = FrameDecoder(frame_bytes_max=1 << 20)
    decoder.feed(encode_push(1, prev=prev, through=through, items=items)[0])
    return from_frame(decoder.next_frame())


COLUMNS = in_columns(10, push(10, 12, [11, 12]).items)


@pytest.mark.parametrize(
    "frame",
    [
        pytest.param(structs.replace(COLUMNS, prev=11, through=13), id="columns after a gap"),
        pytest.param(structs.replace(COLUMNS, prev=9, through=11), id="columns with a duplicate"),
        pytest.param(structs.replace(COLUMNS, through=13), id="columns with a gap"),
        pytest.param(structs.replace(COLUMNS, runs=1 << 31), id="columns beyond the body"),
        pytest.param(structs.replace(COLUMNS, columns=COLUMNS.columns[:-1]), id="columns with a run cut off"),
        pytest.param(
            structs.replace(COLUMNS, columns=COLUMNS.columns.replace(b"a\na", b"a.a")), id="a topic is missing"
        ),
        pytest.param(structs.replace(COLUMNS, columns=COLUMNS.columns.replace(b"a\na", b"a\n\xff")), id="not UTF-8"),
        pytest.param(push(11, 12, [12]), id="a gap before it"),
        pytest.param(push(9, 11, [10, 11]), id="a duplicate"),
        pytest.param(push(10, 13, [11, 13]), id="a gap within"),
        pytest.param(push(10, 12, [11]), id="a gap at its end"),
        pytest.param(push(10, 11, [11], RUN.replace(b"a", b"b")), id="a damaged topic"),
        pytest.param(structs.replace(STATE, after=9), id="a state that goes back"),
        pytest.param(structs.replace(STATE, eras=RESTORED), id="another era without its rows"),
        pytest.param(structs.replace(STATE, values={}), id="no wall time"),
        pytest.param(structs.replace(STATE, values={**STATE.values, "view": {"members": 3}}), id="a malformed view"),
        pytest.param(FeedRows(GROUPS, True, [("g", b"\x01")]), id="a malformed row"),
    ],
)
def test_a_wrong_frame_ends_the_feed_and_changes_nothing(frame):
    follower = begin(FeedFollower("main"))
    with pytest.raises(ProtocolError):
        follower.receive(frame, 0)
    assert (follower.last_seq, follower.lineage, follower.ring.bytes) == (10, FIRST, 0)


def test_rows_take_effect_with_the_state_and_not_if_the_feed_ends_before_it():
    follower = begin(FeedFollower("main"))
    follower.receive(FeedRows(PURGES, False, [("a", codec.pack(5))]), 0)
    assert not follower.tables.purged
    follower.receive(STATE, 0)
    follower.follow(0)
    follower.receive(FeedRows(PURGES, True, []), 0)
    follower.follow(0)
    assert follower.tables.purged.filters == {"a": 5}


@pytest.mark.parametrize("older", [structs.replace(STATE, eras=RESTORED, entry=19), STATE], ids=["entry", "era"])
def test_an_older_state_is_refused(older):
    follower = begin(FeedFollower("main"), structs.replace(STATE, eras=RESTORED))
    with pytest.raises(NoLeader):
        begin(follower, older)
    assert (follower.applied, follower.lineage) == (20, RESTORED)


def test_a_restore_empties_the_ring():
    follower = begin(FeedFollower("main"))
    follower.receive(push(10, 11, [11]), 0)
    begin(follower, structs.replace(STATE, eras=RESTORED, entry=7, last_seq=12, after=12))
    assert (follower.last_seq, follower.applied, follower.ring.tail.holds(11)) == (12, 7, False)


def test_frames_that_have_waited_in_a_buffer_do_not_end_a_cut_off():
    follower = begin(FeedFollower("main"))
    follower.receive(structs.replace(STATE, echo_us=follower.ping(0.1).sent_us), 9)
    follower.receive(structs.replace(STATE, echo_us=None), 9)
    assert follower.is_cut_off(9)
    follower.receive(structs.replace(STATE, echo_us=follower.ping(9).sent_us, silent_us=1_500_000), 9.1)
    assert not follower.is_cut_off(9.4) and follower.is_cut_off(9.5)


def test_after_a_long_outage_the_feed_begins_at_the_end():
    follower = begin(FeedFollower("main"))
    assert [follower.follow(now).after for now in (RESUME_S_MAX - 1, RESUME_S_MAX)] == [10, None]


def test_an_edge_refuses_the_feed_of_a_node_below_the_floor():
    with pytest.raises(NoLeader, match="feature level 16: upgrade the nodes first"):
        begin(FeedFollower("main"), structs.replace(STATE, level=16))


@pytest.mark.parametrize("level", [None, 16])
def test_a_node_refuses_an_edge_below_the_floor(level):
    with pytest.raises(UnsupportedVersion, match="upgrade the edge"):
        FeedEncoder(1, Follow(level=level), None, 0)
