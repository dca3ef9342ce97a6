"""A row's entity tag, and the headers that make a write depend on it (RFC 9110, 8.8.3 and 13). No I/O.

A tag is the position of the put, as in ``"17@3f2a91c0"``. It has the era in which the put was stored, so it stays the
same after a restore that keeps the row.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.lineage import SEQ_MAX, Era, Lineage, shared_through

_OWN = re.compile(r'"([1-9][0-9]{0,18})(?:@([0-9a-f]{8}))?"')
_TAG = r'(W/)?("[!#-~\x80-\xff]*")'
_LIST = re.compile(rf"[ \t,]*+(?:{_TAG}[ \t]*+(?:,[ \t,]*+|$))+")


class Version(NamedTuple):
    """A row's seq, which is 0 if there is no row, and the id of its era if that is known."""

    seq: int
    era: int | None = None

    @classmethod
    def of(cls, seq: int, lineage: Lineage) -> Version:
        eras = [era for era in lineage if era.first_seq <= seq] or lineage[:1]
        return cls(seq, eras[-1].id if eras and seq else None)

    @property
    def etag(self) -> str:
        return f'"{self.seq}"' if self.era is None else f'"{self.seq}@{self.era:08x}"'

    def is_put(self, seq: int, lineage: Lineage) -> bool:
        """Whether this version names the put that has ``seq`` in the log with ``lineage``."""
        return self.seq == seq and (self.era is None or seq <= shared_through((Era(self.era, 1),), lineage))


def parse_etag(text: str) -> Version | None:
    """The version that the quoted ``text`` names, or None if no row can have that tag."""
    found = _OWN.fullmatch(text)
    if found is None or int(found[1]) > SEQ_MAX:
        return None
    return Version(int(found[1]), int(found[2], 16) if found[2] else None)


@dataclass(frozen=True, slots=True)
class Tags:
    """The entity tags in an ``If-Match`` or ``If-None-Match`` header. ``versions`` is None for ``*``, and leaves out
    the tags that can match no row.
    """

    versions: Sequence[Version] | None

    def match(self, seq: int, lineage: Lineage) -> bool:
        return seq > 0 if self.versions is None else any(version.is_put(seq, lineage) for version in self.versions)


def parse_if_match(text: str) -> Tags:
    """Parses an ``If-Match`` header. The comparison is strong, so a weak tag matches nothing (13.1.1)."""
    return _parse("If-Match", text, takes_weak=False)


def parse_if_none_match(text: str) -> Tags:
    """Parses an ``If-None-Match`` header. The comparison is weak (13.1.2)."""
    return _parse("If-None-Match", text, takes_weak=True)


def _parse(name: str, text: str, *, takes_weak: bool) -> Tags:
    if text == "*":
        return Tags(None)
    if not _LIST.fullmatch(text):  # an empty one too, which comes from an unset variable
        raise BadRequest(f'{name} must be * or ETags with their quotes, like "17@3f2a91c0", not {text!r:.99}')
    parsed = (parse_etag(tag) for weak, tag in re.findall(_TAG, text) if takes_weak or not weak)
    return Tags([version for version in parsed if version is not None])


@dataclass(frozen=True, slots=True)
class ConditionalHeaders:
    """The ``If-Match`` and ``If-None-Match`` headers of one write. None is an absent header."""

    if_match: Tags | None
    if_none_match: Tags | None

    @classmethod
    def of(cls, values: Mapping[str, Tags | None]) -> ConditionalHeaders:
        return cls(values["If-Match"], values["If-None-Match"])

    @property
    def only_version(self) -> Version | None:
        """The one version of the row that these headers allow, if it is known without reading the row."""
        if self.if_match is None:
            return Version(0) if self.if_none_match == Tags(None) else None
        versions = self.if_match.versions or ()
        return versions[0] if len(versions) == 1 and self.if_none_match is None else None

    def failed(self, seq: int, lineage: Lineage) -> str | None:
        """The name of the first header that is false for a row with ``seq`` (13.2.2), if any."""
        if self.if_match is not None and not self.if_match.match(seq, lineage):
            return "If-Match"
        return "If-None-Match" if self.if_none_match is not None and self.if_none_match.match(seq, lineage) else None
