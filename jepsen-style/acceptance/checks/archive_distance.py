"""With 30 ms for each request to the store, a day of one log is extracted within a minute, in at most 200 MB."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from acceptance.assertions import require, require_time
from acceptance.cluster import run_cli, running
from acceptance.scale import Scale
from lanyinglog.archive.catalog import all_folders
from lanyinglog.archive.layout import EntryRange, write_object
from lanyinglog.archive.object_store import DirectoryStore
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.machine.commands import KIND_BATCH, encode_entry
from lanyinglog.store.entry_stream import pack_entries
from lanyinglog.store.types import Entry, entry_crc

OBJECTS, MESSAGES = 17_280, 10
"""An object every 5 s, with one batch of this many messages."""
SECONDS_MAX, BYTES_MAX = 60, 200e6
_LAUNCH = """
import time
from lanyinglog.archive.object_store import DirectoryStore as Store
get, folders, objects = Store.get, Store.folders, Store.objects
Store.get = lambda *given: time.sleep(0.03) or get(*given)
Store.folders = lambda *given: time.sleep(0.03) or folders(*given)
def paged(*given):
    time.sleep(0.03)
    for count, stored in enumerate(objects(*given), 1):
        yield stored
        if count % 1_000 == 0:
            time.sleep(0.03)
Store.objects = paged
from lanyinglog.cli.program import main
try:
    main()
finally:
    print(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0])
"""
"""Its last line is its peak memory in KiB. ``ru_maxrss`` would include what this process had when it started that."""


class _UnsyncedStore(DirectoryStore):
    def put(self, name: str, content: bytes) -> None:
        Path(self.address, name).write_bytes(content)


def run(scale: Scale) -> dict[str, Any]:
    with running(nodes=1) as cluster:
        archive, objects = cluster.directory / "archive", scale.pick(OBJECTS, OBJECTS // 10)
        run_cli("archive", "run", str(archive), "--once", "--server", cluster.server_list)
        cluster.stop()
        _add_objects(_UnsyncedStore(archive), objects)
        began = time.monotonic()
        words = [sys.executable, "-c", _LAUNCH, "archive", "extract", archive, cluster.directory / "day"]
        printed = subprocess.run([*words, "--format", "json"], stdout=subprocess.PIPE, check=False).stdout
        seconds = time.monotonic() - began
    *rows, kibibytes = map(json.loads, printed.splitlines())
    memory = kibibytes * 1024
    require([row["last_seq"] for row in rows] == [objects * MESSAGES], f"the extraction gave {rows}")
    require(memory <= BYTES_MAX, f"it took {memory:,} bytes")
    require_time(seconds <= SECONDS_MAX, f"it took {seconds:.0f} s", last_s=seconds)
    return {"objects": objects, "s": round(seconds, 1), "MB": round(memory / 1e6)}


def _add_objects(store: DirectoryStore, count: int) -> None:
    [folder] = all_folders(store)
    Path(store.address, folder.path, "entries").mkdir(exist_ok=True)
    first, producer = folder.last_known() + 1, os.urandom(16)
    for number in range(count):
        run = encode_in_parts("orders", [os.urandom(100) for _ in range(MESSAGES)])
        command = encode_entry(time.time_ns(), [(KIND_BATCH, encode_batch(producer, number + 1, [run]))])
        index, term = first + number, 1
        entry = Entry(index, term, command, entry_crc(index, term, command))
        write_object(store, folder.path + EntryRange(index, index).name, pack_entries([entry]))
