"""The fields of each message between nodes. Nodes of two versions understand each other only if they stay."""

from __future__ import annotations

from lanyinglog.raft.messages import _BY_KIND, _TYPES, Offer, from_parts

FIELDS = {
    130: "Append term number prev_index prev_term commit",
    131: "Appended term number success match next watched",
    132: "Committed term commit",
    133: "Heartbeat term commit",
    134: "Alive term",
    135: "VoteRequest term last_index last_term",
    136: "Vote term",
    137: "PreVoteRequest term next_term last_index last_term",
    138: "PreVote term next_term granted",
    139: "TimeoutNow term",
    144: "Offer term first last_seq last_timestamp rows has_blocks",
    145: "FetchChunk term first received after",
    146: "Chunk term first after done",
    147: "Join term number peers",
    148: "Joined term number blank leads last votes voters departed",
    149: "Wanted term index",
    150: "Copy term index",
    151: "Full term",
    152: "WallClock term wall_ns",
    153: "Admitted term admission",
    154: "Forward term incarnation previous answered first",
    155: "NoSpace term",
    156: "Reminder term index index_term",
    157: "LogsBegun term ids",
    160: "ChecksumRequest term first last",
    161: "ChecksumReply term first last first_index commit checksum seq diverged",
    162: "FetchBlocks term after last_seq",
    163: "Blocks term after applied",
}


def test_a_header_keeps_its_fields() -> None:
    assert {kind: " ".join((cls.__name__, *_TYPES[kind])) for kind, cls in _BY_KIND.items()} == FIELDS


def test_an_offer_of_the_previous_release_has_no_blocks() -> None:
    header = {"term": 1, "first": 2, "last_seq": 3, "last_timestamp": 4, "rows": 5}
    assert from_parts(Offer.kind, header, b"") == Offer(1, 2, 3, 4, 5, has_blocks=False)
