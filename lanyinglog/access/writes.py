"""The one check of the rights to a batch. Each protocol only extracts the arguments from its own encoding."""

from __future__ import annotations

from collections.abc import Iterable

from lanyinglog.access.membership_writes import check_membership_writes
from lanyinglog.access.rights import Rights
from lanyinglog.format.conditions import Requirement
from lanyinglog.format.rooms import ROOMS_TABLE
from lanyinglog.format.tables import RunChanges
from lanyinglog.format.topics import is_deletion, subject_of


def check_write(
    rights: Rights, topics: Iterable[str], changes: Iterable[RunChanges], conditions: Iterable[Requirement]
) -> None:
    """Raises `Forbidden` unless the client may publish to ``topics``, make the ``changes`` to tables, and read what
    the ``conditions`` test. For the topics of deletions, it needs the permission to delete instead.
    """
    published, deleted = [], []
    for topic in topics:
        if is_deletion(topic):
            deleted.append(subject_of(topic))
        else:
            published.append(topic)
    rights.check_publish(published)
    if deleted:
        rights.check_delete(deleted)
    # A membership has two rows, which may be in different runs. So they are checked together, after the others.
    memberships: list[tuple[bytes, bytes, bytes]] = []
    for run in changes:
        if run.table == ROOMS_TABLE:
            memberships += zip(run.keys, run.values, run.headers, strict=True)
        else:
            rights.check_table_write(run.table, run.keys)
    check_membership_writes(rights, memberships)
    rights.check_conditions(conditions)
