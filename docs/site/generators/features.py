"""The table of the features, with the folders and the size of each."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from generators.index import ROOT
from generators.markup import code, table

PACKAGE = ROOT / "lanyinglog"
FEATURES = {
    "the replicated log and its formats": "format/ store/ raft/ machine/ log/",
    "its front end: a node, and its clients' connections": "node/ session/ session/handlers/ wire/ net/ net/tls/",
    "what every process needs": "process/ text/ tasks/",
    "[history by topic](docs/internals/topic-index.md)": "log/topic_index/",
    "consumer groups, delayed messages, and the copies of deleted messages": (
        "groups/ groups/delivery/ groups/copies/ session/groups/"
    ),
    "tables and [conditional writes](docs/internals/conditions.md)": "log/tables/ log/conditions/ client/tables/",
    "signing keys, tokens, logins, [rooms](docs/internals/rooms.md), [presence](docs/internals/presence.md) and the"
    " audit trail": "access/ machine/tokens/ log/tokens/ session/presence/",
    "HTTP and WebSocket": (
        "gateway/ gateway/http/ gateway/routing/ gateway/storing/ gateway/writes/ gateway/reads/ gateway/tables/"
        " gateway/endpoints/ gateway/dashboard/ gateway/metrics/ gateway/openapi/"
    ),
    "[MQTT](docs/internals/mqtt.md)": (
        "mqtt/ mqtt/protocol/ mqtt/server/ mqtt/leader/ mqtt/refusals/ machine/mqtt/ log/mqtt/"
    ),
    "[edges](docs/internals/edges.md) and additional logs": "edge/ remote/ session/edges/ log/routes/ node/logs/",
    "[push](docs/internals/push.md): notifications and providers": (
        "push/ push/notifications/ push/sending/ push/providers/ push/providers/makers/ pusher/ pusher/http/"
        " client/push/ gateway/push/"
    ),
    "broadcasts": "push/broadcasts/ push/broadcasts/learning/ pusher/broadcasts/",
    "webhooks and the SQL outbox": "push/webhooks/ pusher/webhooks/ pusher/outbox/",
    "the archive, and recovery from backups": "archive/ cli/recovery/",
    "monitoring and `doctor`": "diagnostics/",
    "the command line": "cli/ cli/commands/ cli/local/ cli/provisioning/ cli/terminal/ cli/warnings/",
    "the Python client": (
        "client/ client/network/ client/producer/ client/consumer/ client/requests/ client/threads/ models/"
    ),
    "the JavaScript client": "web/sdk/",
    "the Java client": "java/",
    "the dashboard and the other pages": "web/",
}
"""A file belongs to the feature that has the nearest folder above it."""
OF_TOP_LEVEL_FILES = "what every process needs"
SOURCE_SUFFIXES = (".py", ".ts", ".js", ".java", ".html", ".css")
NOT_SOURCE_FOLDERS = ("dist", "node_modules", "target", "test")
BUNDLES = "web/lanyinglog*.js"
LINES_STEP = 1_000
"""Sizes are rounded to this, so that most changes of the source leave the committed table as it is."""


def features() -> str:
    sizes = {feature: round(lines / LINES_STEP) * LINES_STEP for feature, lines in _lines_by_feature().items()}
    total = sum(sizes.values())
    rows = [
        (feature, f"{sizes[feature]:,}", f"{100 * sizes[feature] / total:.0f} %", ", ".join(map(code, folders.split())))
        for feature, folders in FEATURES.items()
    ]
    return table(("feature", "lines", "share", "folders"), [*rows, ("**the whole package**", f"{total:,}", "", "")])


def _lines_by_feature() -> Counter[str]:
    feature_of = {PACKAGE / folder: feature for feature, folders in FEATURES.items() for folder in folders.split()}
    feature_of[PACKAGE] = OF_TOP_LEVEL_FILES
    lines: Counter[str] = Counter()
    for file in _source_files():
        nearest = next(folder for folder in file.parents if folder in feature_of)
        lines[feature_of[nearest]] += file.read_bytes().count(b"\n")
    return lines


def _source_files() -> Iterator[Path]:
    bundles = set(PACKAGE.glob(BUNDLES))
    for folder, subfolders, names in os.walk(PACKAGE):
        subfolders[:] = [name for name in subfolders if name not in NOT_SOURCE_FOLDERS]
        for name in names:
            file = Path(folder, name)
            if file.suffix in SOURCE_SUFFIXES and file not in bundles:
                yield file
