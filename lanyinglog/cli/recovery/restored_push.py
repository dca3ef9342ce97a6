"""Whether a restored cluster is a drill, and what it lacks in order to send. ``restore`` warns of both."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.levels import TABLES_SINCE
from lanyinglog.format.notifications import compact_json
from lanyinglog.format.tables import KeySet, Row, delete, put
from lanyinglog.log.tables.applied import AppliedTables, ScanQuery
from lanyinglog.machine.commands import KIND_BATCH, KIND_LEVEL
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.push.drill import DRILL_KEY, end_drill
from lanyinglog.push.names import SETUP_TABLE
from lanyinglog.push.providers.rows import PROVIDER_PREFIX, announcements
from lanyinglog.push.webhooks.webhook import WEBHOOKS_TABLE, name_in
from lanyinglog.store.backup import Manifest

_PAGE_ROWS = 1_000
_NAMES_SHOWN = 5


@dataclass(frozen=True, slots=True)
class RestoredPush:
    """The names of the ``webhooks`` and ``providers`` in a backup, and whether the cluster is a ``drill``."""

    webhooks: Sequence[str]
    providers: Sequence[str]
    drill: bool
    has_web_push: bool = False

    @classmethod
    def of(cls, tables: AppliedTables) -> RestoredPush:
        providers = announcements(scan_table(tables, SETUP_TABLE, PROVIDER_PREFIX))
        return cls(
            [row.key for row in scan_table(tables, WEBHOOKS_TABLE) if name_in(row.key) == row.key],
            [name for name, row in providers.items() if not row.get("removed")],
            any(row.key == DRILL_KEY for row in scan_table(tables, SETUP_TABLE, DRILL_KEY)),
            any("public_key" in row for row in providers.values()),
        )

    def warnings(self, providers_place: str, directory: Path | None) -> Iterator[str]:
        """``providers_place`` says where the new cluster's pushers look for their providers. ``directory`` is that of
        the new cluster, if it has one.
        """
        if self.drill:
            yield (
                "this cluster is a drill: it calls nobody, and nothing expires. To end the drill, which sends what has"
                f" been waiting and deletes what is past its limits, run: {end_drill(directory)}"
            )
        if self.providers:
            keys = (
                ", which invalidates all Web Push subscriptions"
                if self.has_web_push or "webpush" in self.providers
                else ""
            )
            yield (
                f"a backup lacks the providers ({_listed(self.providers)}), so no device is woken, although provider"
                f" list still shows them. Copy providers.json from an old pusher to {providers_place}. If it is lost,"
                f" run provider add again{keys}"
            )


def drill_commands(manifest: Manifest, *, is_drill: bool) -> list[tuple[int, bytes]]:
    """The commands that put or delete the mark of a drill in a restored ``main``, which may be older than tables."""
    if is_drill:
        change = put(SETUP_TABLE, DRILL_KEY, compact_json({"backup": manifest.made}))
    else:
        change = delete(SETUP_TABLE, DRILL_KEY)
    producer = hashlib.sha256(f"{DRILL_KEY} {manifest.sha256}".encode()).digest()[:16]
    batch = encode_batch(producer, 1, [encode_in_parts(change.topic, [change.payload], [change.key])])
    return [(KIND_LEVEL, encode_level(TABLES_SINCE, "0.1.0")), (KIND_BATCH, batch)]


def scan_table(tables: AppliedTables, table: str, prefix: str = "") -> Iterator[Row]:
    after: str | None = ""
    while after is not None:
        page = tables.read(ScanQuery(table, KeySet((prefix.encode(),)), after.encode(), _PAGE_ROWS))
        yield from page.rows
        after = page.after


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
    return ", ".join(names[:_NAMES_SHOWN]) + more
