"""An `ObjectStore` in memory that counts requests as S3 would get them, and has the troubles of a bucket."""

from __future__ import annotations

import math
from collections import Counter

from sortedcontainers import SortedDict

from lanyinglog.archive.object_store import ArchiveRefused, ArchiveUnavailable, ObjectInfo

PAGE = 1_000


class MemoryBucket:
    """``before(verb, name)`` is called for each request, and may raise. Times are in seconds."""

    address, now = "memory", 1

    def __init__(self) -> None:
        self.stored: SortedDict = SortedDict()  # name -> content, and time
        self.requests: Counter[str] = Counter()
        self.heal()

    def heal(self) -> None:
        self.before = lambda verb, name: None
        self.is_cold = lambda size, age_s: False
        self.bytes_max = math.inf

    def used(self) -> int:
        return sum(len(content) for content, _ in self.stored.values())

    def _request(self, verb: str, name: str) -> None:
        self.requests[verb] += 1
        self.before(verb, name)

    def put(self, name, content):
        self._request("put", name)
        if self.bytes_max < math.inf and self.used() + len(content) > self.bytes_max:
            raise ArchiveUnavailable("QuotaExceeded")
        self.stored[name] = content, self.now

    def get(self, name):
        self._request("get", name)
        content, at = self.stored.get(name, (None, 0))
        if content is not None and self.is_cold(len(content), self.now - at):
            raise ArchiveRefused("InvalidObjectState")
        return content

    def objects(self, folder, after=""):
        while True:
            self._request("list", folder)
            start, stop = self.stored.bisect_right(max(folder, after)), self.stored.bisect_left(folder + "~")
            page = [(name, *self.stored[name]) for name in self.stored.islice(start, min(stop, start + PAGE))]
            yield from (ObjectInfo(name, len(content), at) for name, content, at in page)
            if start + PAGE >= stop:
                return
            after = page[-1][0]

    def folders(self, folder):
        self._request("list", folder)
        found, after = [], folder
        while name := next(self.stored.irange(after, folder + "~", (False, True)), None):
            child, slash, _ = name.removeprefix(folder).partition("/")
            found += [f"{folder}{child}/"] if slash else []
            after = f"{folder}{child}/~" if slash else name
        return found

    def delete(self, names):
        self._request("delete", names[0] if names else "")
        for name in names:
            self.stored.pop(name, None)
