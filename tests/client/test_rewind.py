"""A backup is restored under clients that go on: all of them are told, nothing is skipped in silence or stored
twice."""

from __future__ import annotations

import threading
from pathlib import Path

from support.cli_process import Cluster, run
from support.ports import free_port

import lanyinglog.sync
from lanyinglog.errors import Rewound

WAIT_S = 60.0
SHARED, LOST = 10, 5
"""Messages in the backup, and those that were published after it."""


class Reader(threading.Thread):
    """Reads all there is, over a restore, up to the message ``end``."""

    def __init__(self, client: lanyinglog.sync.Client) -> None:
        super().__init__(daemon=True)
        self.seen: list[tuple[int, bytes]] = []
        self.rewound: list[Rewound] = []
        self.has_read_all = threading.Event()
        self.place = ""
        self._client = client

    def run(self) -> None:
        with self._client.subscribe("t") as messages:
            while True:
                try:
                    for message in messages:
                        self.seen.append((message.seq, message.payload))
                        if message.seq == SHARED + LOST and not self.rewound:
                            self.has_read_all.set()
                        if message.payload == b"end":
                            self.place = messages.place
                            return
                except Rewound as rewound:
                    self.rewound.append(rewound)


def test_a_restore_is_told_to_those_who_read_and_write_meanwhile(tmp_path: Path) -> None:
    """Until now a reader went on with the new message 16 and never saw the new 11 to 15, and publishing failed."""
    old = Cluster(tmp_path / "old", free_port(nodes=3))
    new = Cluster(tmp_path / "new", old.port)
    assert old.start().code == 0
    gone: list[Rewound] = []
    try:
        with lanyinglog.sync.connect(old.server, timeout=WAIT_S, on_rewind=gone.append) as client:
            shared = [(client.publish("t", b"shared %d" % n).seq, b"shared %d" % n) for n in range(1, SHARED + 1)]
            assert run("backup", str(tmp_path / "backup"), "--dir", str(old.directory)).code == 0
            lost = [(client.publish("t", b"lost %d" % n).seq, b"lost %d" % n) for n in range(1, LOST + 1)]
            reader = Reader(client)
            reader.start()
            assert reader.has_read_all.wait(WAIT_S)
            assert old.stop().code == 0
            restored = run(
                "restore", "--live", str(tmp_path / "backup"), "--dir", str(new.directory), "--port", str(new.port)
            )
            assert restored.code == 0, restored.err
            assert new.start().code == 0
            with client.subscribe("t", start="new", until="last") as messages:
                assert (messages.next_seq, messages.until) == (SHARED + 1, SHARED)
            fresh = [(client.publish("t", text).seq, text) for text in (b"new", b"newer", b"end")]
            reader.join(WAIT_S)
        assert reader.seen == [*shared, *lost, *fresh]
        assert [seq for seq, _ in fresh] == [11, 12, 13]
        assert [(one.seen, one.shared) for one in (*reader.rewound, *gone)] == [(15, 10), (15, 10)]
        _check_positions(new, reader.place)
    finally:
        old.stop()
        new.stop()


def _check_positions(new: Cluster, place: str) -> None:
    """A place of this log is good; one of an era that it never had is refused, with a word about what to do."""
    assert place.startswith("14@")
    end = ("--until", "last", "--format", "raw", "--server", new.server)
    assert run("subscribe", "t", "--from", f"13@{place[3:]}", *end).out == b"end\n"
    refused = run("subscribe", "t", "--from", "14@00000000", *end)
    assert refused.code == 1 and "none of its earlier messages remain" in refused.err
