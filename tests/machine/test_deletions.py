"""The deleted seqs in the replicated state, and what a batch with deletions does to it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lanyinglog.errors import BadBatch, BadRequest
from lanyinglog.format import codec
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.machine import deleted_seqs
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL, KIND_SWEEP, KIND_TRIM, encode_entry
from lanyinglog.machine.deleted_seqs import NONE_DELETED
from lanyinglog.machine.deletions import UnsweptPurge, encode_purges_swept, encode_swept
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.retention import TrimPoint, encode_trim
from lanyinglog.machine.state_machine import StateMachine

SEQS = st.integers(1, 60)


class Log:
    def __init__(self, level=18):
        self.machine, self.rows = StateMachine(), {}
        self.apply(KIND_LEVEL, encode_level(level, "test"))

    def apply(self, kind, body):
        return self.machine.apply(self.machine.applied + 1, encode_entry(1, [(kind, body)])).results[0]

    def store(self, *runs):
        return self.apply(KIND_BATCH, encode_batch((self.machine.applied + 1).to_bytes(16), 1, runs))

    def delete(self, *seqs):
        return self.store(encode_in_parts("$sys.deleted.chat", [b"%d" % seq for seq in seqs]))

    def restarted(self):
        self.rows.update(self.machine.take_checkpoint().rows)
        machine = StateMachine()
        machine.load(self.machine.applied, [(key, row) for key, row in self.rows.items() if row is not None])
        return machine


@given(st.lists(st.lists(SEQS, max_size=9) | SEQS, max_size=12), SEQS, SEQS)
def test_the_set_answers_as_a_plain_one_does_and_leaves_earlier_versions_alone(changes, start, stop):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(deleted_seqs, "LEAF_SEQS_MAX", 3)
        versions = [(NONE_DELETED, [])]
        for change in changes:
            seqs, plain = versions[-1]
            if isinstance(change, list):
                versions.append((seqs.with_seqs(change), sorted({*plain, *change})))
            else:
                versions.append((seqs.without_before(change), [seq for seq in plain if seq >= change]))
    for seqs, plain in versions:
        within = [seq for seq in plain if start <= seq < stop]
        assert (list(seqs), len(seqs)) == (plain, len(plain))
        assert (seqs.within(start, stop), seqs.count_within(start, stop)) == (within, len(within))
        assert seqs.first_from(start) == min([seq for seq in plain if seq >= start], default=SEQ_MAX)
        assert seqs.last_before(stop) == max([seq for seq in plain if seq < stop], default=0)
        assert [seq for span in seqs.remaining(start, stop) for seq in span] == sorted({*range(start, stop)} - {*plain})
        newest, all_seqs = versions[-1]
        assert {*all_seqs} - {*plain} <= {seq for span in newest.ranges_since(seqs) for seq in span}


@given(st.lists(st.lists(SEQS, min_size=1, max_size=9) | SEQS | st.none(), max_size=15))
def test_a_restart_finds_the_same_seqs_whenever_the_checkpoints_were(steps):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(deleted_seqs, "LEAF_SEQS_MAX", 3)
        log, plain = Log(), set()
        log.store(encode_in_parts("chat", [b"x"] * 60))
        for step in steps:
            if isinstance(step, list):
                log.delete(*step)
                plain |= {*step}
            elif step is None:
                log.restarted()
            else:
                log.apply(KIND_TRIM, encode_trim(TrimPoint(log.machine.applied, step)))
        expected = sorted(seq for seq in plain if seq >= log.machine.log_start.first_seq)
        assert list(log.restarted().purges.purged.deleted) == list(log.machine.purges.purged.deleted) == expected


@pytest.mark.parametrize(
    "run",
    [
        encode_in_parts("$sys.deleted.chat", [b"01"]),
        encode_in_parts("$sys.deleted.chat", [b""]),
        encode_in_parts("$sys.deleted.chat", [b"9" * 19]),
        encode_in_parts("$sys.deleted.chat", [b"1"], [b"a key"]),
        encode_in_parts("$sys.deleted.chat", [b"1"], None, [{"a": "text"}]),
        encode_in_parts("$sys.deleted.chat", [b"1"], compression=CODEC_ZSTD),
        encode_in_parts("$sys.deleted.chat", [b"1"] * 1_025),
    ],
    ids=["a leading zero", "no seq", "too large", "a key", "headers", "compressed", "too many"],
)
def test_an_invalid_deletion_fails_its_whole_batch(run):
    log = Log()
    log.store(encode_in_parts("chat", [b"x"]))
    assert isinstance(log.store(encode_in_parts("notes", [b"x"]), run), BadBatch)
    assert log.machine.last_seq == 1 and not log.machine.purges.purged


def test_a_message_of_an_earlier_level_deletes_nothing():
    log = Log(level=17)
    log.store(encode_in_parts("chat", [b"x"]))
    assert log.delete(1).count == 1 and not log.machine.purges.purged


def test_erasure_is_due_only_after_the_sweep_and_a_restart_knows_what_is_left():
    log = Log()
    log.store(encode_in_parts("chat", [b"x"]))
    log.delete(1)
    assert not log.machine.compaction.hidden_at
    purges = [UnsweptPurge("a", "main", 2), UnsweptPurge("b", "quotes", 2)]
    assert [log.apply(KIND_SWEEP, purge.encode()).timestamp for purge in purges] == [1, 2]
    log.restarted()
    log.apply(KIND_SWEEP, encode_purges_swept(1))
    log.apply(KIND_SWEEP, encode_swept(2))
    machine = log.restarted()
    assert (machine.deletions.swept_seq, machine.deletions.unswept_purges) == (2, {2: purges[1]})
    assert (machine.compaction.hidden_seq, machine.retained.deleted_at) == (2, machine.applied)


@pytest.mark.parametrize("body", [b"\xc1", codec.pack(["swept", 9]), codec.pack(["purged", "a..b", "main", 0])])
def test_a_malformed_command_is_refused(body):
    assert isinstance(Log().apply(KIND_SWEEP, body), BadRequest)
