"""Maps a topic to its subscribers, at a cost that is independent of the subscribers of other topics.

Filters without wildcards are in a dictionary. The others are in a trie of tokens. Tokens between which it does not
branch are one string, so a filter takes memory in proportion to its bytes.

Subscribers to ``>`` are also returned for reserved topics and replies. They receive no such message, but must learn
that one was skipped.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import compress
from operator import ne
from typing import Generic, TypeVar

from lanyinglog.format.topics import has_wildcard, is_named_only

Who = TypeVar("Who", bound=Hashable)
STEP_WORK = 32_768
"""Nodes and subscribers that a search visits at a time, in about 20 ms."""
_ANY = frozenset("*")


class _Branch(Generic[Who]):
    """A trie node, for a token and those in ``rest``. ``here`` holds the subscribers whose filter ends after them.

    ``>`` is never in ``rest``."""

    __slots__ = ("branches", "here", "rest")

    def __init__(self, rest: Sequence[str] = ()) -> None:
        self.branches: dict[str, _Branch[Who]] = {}
        self.here: dict[Who, None] = {}
        self.rest = ".".join(rest)

    @property
    def _rest_tokens(self) -> list[str]:
        return self.rest.split(".") if self.rest else []

    def add(self, who: Who, tokens: list[str]) -> None:
        branch = self
        while tokens:
            parent, first, tokens = branch, tokens[0], tokens[1:]
            if first not in parent.branches:
                parent.branches[first] = _Branch(tokens[:-1] if tokens[-1:] == [">"] else tokens)
            branch = parent.branches[first]
            rest = branch._rest_tokens
            shared = len(rest)
            if tokens[:shared] != rest:
                shared = next(at for at, token in enumerate(rest) if tokens[at : at + 1] != [token])
                fork = parent.branches[first] = _Branch[Who](rest[:shared])
                fork.branches[rest[shared]], branch.rest = branch, ".".join(rest[shared + 1 :])
                branch = fork
            tokens = tokens[shared:]
        branch.here[who] = None

    def discard(self, who: Who, tokens: list[str]) -> None:
        if not tokens:
            self.here.pop(who, None)
            return
        branch = self.branches.get(tokens[0])
        if branch is None or (rest := branch._rest_tokens) != tokens[1 : 1 + len(rest)]:
            return
        branch.discard(who, tokens[1 + len(rest) :])
        if not branch.here and not branch.branches:
            del self.branches[tokens[0]]
        elif not branch.here and len(branch.branches) == 1 and ">" not in branch.branches:
            [(token, only)] = branch.branches.items()
            only.rest, self.branches[tokens[0]] = ".".join([*rest, token, *only._rest_tokens]), only


class SubscriberIndex(Generic[Who]):
    def __init__(self) -> None:
        self._exact: dict[str, dict[Who, None]] = {}
        self._root: _Branch[Who] = _Branch()
        self.work = 0
        """That of all searches so far."""

    def add(self, who: Who, filters: Iterable[str]) -> None:
        for pattern in filters:
            if has_wildcard(pattern):
                self._root.add(who, pattern.split("."))
            else:
                self._exact.setdefault(pattern, {})[who] = None

    def discard(self, who: Who, filters: Iterable[str]) -> None:
        for pattern in filters:
            if has_wildcard(pattern):
                self._root.discard(who, pattern.split("."))
            elif pattern in self._exact:
                self._exact[pattern].pop(who, None)
                if not self._exact[pattern]:
                    del self._exact[pattern]

    def among(self, topics: Iterable[str]) -> dict[Who, list[str]]:
        """The subscribers of any of ``topics``, each with those that it matches."""
        found: dict[Who, list[str]] = {}
        for _ in self.collect(topics, found):
            pass
        return found

    def collect(self, topics: Iterable[str], found: dict[Who, list[str]]) -> Iterator[None]:
        """Adds each subscriber of any of ``topics`` to ``found``, with the topics that it matches. It yields after each
        `STEP_WORK`, and the index may be changed meanwhile.
        """
        pause_at = self.work + STEP_WORK
        for topic in filter(self._may_match if self._root.branches else self._exact.__contains__, topics):
            matched = self._exact.get(topic, {})
            if self._root.branches:
                self.work += self._match(topic, matched := matched.copy())
            for who in matched:
                found.setdefault(who, []).append(topic)
            self.work += len(matched)
            if self.work >= pause_at:
                pause_at = self.work + STEP_WORK
                yield

    def _may_match(self, topic: str) -> bool:
        """Whether any subscriber may want ``topic``. It rules out most that nobody wants, in a fifth of the time of
        `_match`.
        """
        branches = self._root.branches
        for token in topic.split("."):
            if ">" in branches or "*" in branches:
                return True
            if token not in branches:
                break
            if rest := (branch := branches[token]).rest:
                return rest in topic or "*" in rest or topic in self._exact
            branches = branch.branches
        return topic in self._exact

    def _match(self, topic: str, found: dict[Who, None]) -> int:
        """Adds the subscribers whose wildcard filters match ``topic`` to ``found``, and returns the work."""
        tokens, reached, work = topic.split("."), [(self._root, 0)], 0
        for branch, at in reached:  # it grows
            if branch.rest:
                rest = branch.rest.split(".")
                given, at, work = tokens[at : at + len(rest)], at + len(rest), work + len(rest) // 4
                if at > len(tokens) or not _ANY.issuperset(compress(rest, map(ne, rest, given))):
                    continue
            if at == len(tokens):
                found.update(branch.here)
                continue
            branches = branch.branches
            if ">" in branches:
                found.update(branches[">"].here)
            if tokens[at] in branches:
                reached.append((branches[tokens[at]], at + 1))
            if "*" in branches and (at or not is_named_only(topic)):
                reached.append((branches["*"], at + 1))
        return work + len(reached)
