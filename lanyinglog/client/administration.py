"""The calls of `Client` that inspect and administer a cluster."""

from __future__ import annotations

import secrets
from abc import ABC, abstractmethod
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from msgspec import structs

from lanyinglog.client.fate import fate_of_seq, job_page, newest_fates
from lanyinglog.client.groups import BackoffSchedule, group_options, seek_target
from lanyinglog.client.logs import Logs
from lanyinglog.client.requests import calls, operations
from lanyinglog.errors import BadRequest
from lanyinglog.format.fate import FATES_LIMIT, JOBS_LIMIT, Fate, Fates, JobPage
from lanyinglog.format.groups import check_group
from lanyinglog.format.results import TopicStat
from lanyinglog.format.routes import MAIN
from lanyinglog.format.tables import check_table
from lanyinglog.format.topics import check_filter, key_prefixes, matcher, refuse_mqtt_wildcards
from lanyinglog.text.values import whole_seconds
from lanyinglog.wire.base import WireMessage as Request
from lanyinglog.wire.fields import SEQ_MAX


class AdministrationCalls(ABC):
    _logs: Logs
    _log: str | None
    _timeout: float

    @abstractmethod
    async def _require_open(self) -> None: ...

    async def ask(self, /, verb: str, **arguments: Any) -> dict[str, Any]:
        """Runs the operation named ``verb`` (see docs/protocol.md) and returns its result.

        It finds the log of a group, and lists or purges in all logs. Other operations concern ``main``: see `log`.
        The methods below wrap the common operations. Raises `BadRequest` for an unknown operation or invalid arguments.
        """
        await self._require_open()
        return await operations.ask(self._logs, self._log, verb, arguments, timeout=self._timeout)

    async def ask_leader(self, request: Request, expected: type[calls.T], *, timeout: float) -> calls.T:
        """Sends an idempotent protocol request to the leader, with retries. For gateways; workers use `work`.

        It goes to the log that this client is bound to, or else to the one that it names.
        """
        await self._require_open()
        named = getattr(request, "log", None)
        if named is not None and self._log not in (None, named):
            request = structs.replace(request, log=self._log)
        return await calls.ask_leader(
            self._logs.servers(self._log or named or MAIN), request, expected, timeout=timeout
        )

    async def topics(self, filter: str = ">", *, limit: int | None = None) -> list[TopicStat]:
        """Lists the matching topics by name, with message count, bytes, and newest seq and timestamp.

        It fetches all topics that begin as ``filter`` does before its first wildcard, until it has ``limit`` matches.
        Any node may answer, so the figures may lag behind the leader's. Raises `BadRequest` for over a million topics.
        """
        await self._require_open()
        matches, [prefix] = matcher((check_filter(filter),)), key_prefixes((filter,))
        if limit is not None and (type(limit) is not int or limit < 1):
            raise ValueError(f"limit must be a positive integer or None, not {limit!r:.99}")

        def select(rows: calls.Rows, page: calls.Rows) -> bool:
            rows += [row for row in page if matches(row["topic"])]
            is_past = bool(page) and page[-1]["topic"] > prefix and not page[-1]["topic"].startswith(prefix)
            return not is_past and (limit is None or len(rows) < limit)

        arguments = {}
        if prefix:
            arguments["after"] = _just_before(prefix.rstrip("\0"))
        found = await operations.ask(
            self._logs, self._log, "topics", arguments, timeout=self._timeout, select=select, filter=filter
        )
        return list(map(TopicStat.of, found["rows"][:limit]))

    async def fate(self, seq: int) -> Fate:
        """Tells what became of the message ``seq`` in each consumer group and webhook whose filter matches it.

        If the cluster has several logs, choose one with `log`. Raises `BadRequest` if the log has not reached ``seq``.
        """
        await self._require_open()
        return await fate_of_seq(self._logs, self._log, seq, timeout=self._timeout)

    async def fates(self, filter: str, *, key: str | bytes | None = None, limit: int = FATES_LIMIT) -> Fates:
        """Returns the `fate` of the newest ``limit`` messages (20 at most) that match ``filter``, and have ``key`` if
        it is given.

        The search for a key has a time limit: see `Fates.complete`.
        """
        await self._require_open()
        refuse_mqtt_wildcards(check_filter(filter))
        return await newest_fates(self._logs, self._log, filter, key=key, limit=limit, timeout=self._timeout)

    async def group_jobs(self, group: str, *, after: int = 0, limit: int = JOBS_LIMIT) -> JobPage:
        """Lists up to ``limit`` (1,000 at most) running and retrying jobs of a group, after the seq ``after``.

        Raises `UnknownGroup`.
        """
        await self._require_open()
        check_group(group)
        return await job_page(self._logs, self._log, group, after=after, limit=limit, timeout=self._timeout)

    async def set_group(
        self,
        group: str,
        *,
        filter: str | Sequence[str] | None = None,
        ack_timeout: int | timedelta | None = None,
        max_deliver: int | None = None,
        backoff: BackoffSchedule | None = None,
        hold: bool | None = None,
    ) -> dict[str, Any]:
        """Changes the given options of a consumer group (see `work`), which keeps its progress and its workers.

        ``backoff=[]`` restores the default. Unfinished jobs that ``filter`` no longer matches count as ``missed``.
        Returns the group's description. Raises `UnknownGroup`.
        """
        options = group_options(filter, ack_timeout, backoff, max_deliver=max_deliver, hold=hold)
        return await self.ask("group_set", group=check_group(group), **options)

    async def seek_group(self, group: str, to: str | int | datetime) -> dict[str, Any]:
        """Moves a consumer group to ``first``, ``new``, a seq, a `datetime`, or ``-50`` for its last 50 messages.

        All messages from there on are delivered. A seek forward discards the earlier jobs, which count as ``missed``.
        Jobs in progress become ``lost``. Returns the group's description. Raises `UnknownGroup`, or `Trimmed` if
        retention has passed that position.
        """
        number = secrets.randbelow(SEQ_MAX) + 1
        return await self.ask("group_seek", group=check_group(group), to=seek_target(to), number=number)

    async def transfer_leadership(self, node: str | None = None) -> str:
        """Transfers leadership to ``node``, or to the most up-to-date follower. Returns the new leader's name.

        Raises `BadRequest` for an unknown node, or `HandoverFailed` if the transfer fails and the old leader remains.
        """
        leader: str = (await self.ask("transfer", node=node))["leader"]
        self._logs.servers(self._log or MAIN).nodes.leader = None
        return leader

    async def log_info(self) -> dict[str, Any]:
        """Returns the log's retention limits and size, as the leader sees them.

        The limits are ``max_age_s``, ``max_bytes`` and ``max_messages`` (None if unlimited). Other keys include
        ``first_seq``, ``last_seq``, ``messages`` and ``bytes``.
        """
        return await self.ask("log_info")

    async def set_retention(
        self, /, *, topics: str | None = None, remove: bool = False, **limits: float | timedelta | None
    ) -> dict[str, Any]:
        """Sets the retention limits ``age_s``, ``bytes`` and ``messages``. Messages beyond a limit are removed.

        None removes a limit, and an omitted one is unchanged. Returns the same as `log_info`. Raises `BadRequest` for
        an invalid limit.

        With the filter ``topics`` it sets a rule, which gives those topics their own ``age_s``, or with None no age.
        The narrowest rule decides, and the log's own limits still apply. ``remove=True`` takes the rule away.
        A new log has default rules, which keep its own bookkeeping for 28 days, and which you can set or remove too.
        """
        if "age_s" in limits:
            limits["age_s"] = whole_seconds(limits["age_s"])
        if topics is None:
            if remove:
                raise BadRequest("remove needs the topics of a rule")
            return await self.ask("log_set", **limits)
        expected = [] if remove else ["age_s"]
        if list(limits) != expected:
            raise BadRequest("a rule for topics takes either age_s or remove=True, and no other limit")
        return await self.ask("rule_set", topics=check_filter(topics), remove=remove, **limits)

    async def set_table(self, table: str, *, max_age: float | timedelta | None) -> None:
        """Lets each row of ``table`` expire ``max_age`` seconds after its last write, including those that it has now.

        None ends that. Raises `BadRequest` for one of lanyinglog's own tables.
        """
        await self.ask("table_set", table=check_table(table), max_age_s=whole_seconds(max_age))

    async def purge(self, filter: str) -> dict[str, Any]:
        """Makes all existing messages in topics that match ``filter`` unreadable, on all nodes.

        It also deletes their dead letters and their retained MQTT messages. Other topics, seqs and later messages are
        unaffected. The nodes erase the messages from their files within about a day.

        Returns what `log_info` does, but without ``messages``, ``topics`` and ``counts_exact``, because counting takes
        long in a large log. Raises `BadTopic` for an invalid filter, and for one that matches nothing although it would
        with the escapes of a user's name (`topic_token`).
        """
        info = await self.ask("topic_purge", filter=check_filter(filter), number=secrets.randbelow(SEQ_MAX) + 1)
        return {name: value for name, value in info.items() if name not in ("messages", "topics", "counts_exact")}

    async def add_member(self, node: str, peer: str) -> dict[str, Any]:
        """Adds ``node``, whose peer address is ``peer`` (``host:port``), to the cluster. It votes after catching up.

        Returns ``members`` and ``departed`` when the change is committed. Raises `BadRequest` if it is rejected.
        """
        return await self.ask("member_add", node=node, peer=peer)

    async def remove_member(self, node: str) -> dict[str, Any]:
        """Removes ``node`` from the cluster permanently. If it is the leader, it transfers leadership first.

        Returns ``members`` and ``departed``. Raises `BadRequest` if the remaining nodes could not form a quorum.
        """
        return await self.ask("member_remove", node=node)

    async def cluster_name(self) -> str:
        """Returns the cluster's name, for `sign_token`. It needs no rights, and no request once a node has answered."""
        await self._require_open()
        return await calls.cluster_name(self._logs.main, timeout=self._timeout)

    async def status(self) -> list[dict[str, Any]]:
        """Returns each node's status (role, term, log positions and more), sorted by name.

        An unreachable node has only ``client`` and ``role="unreachable"``. Raises `Unavailable` if no node answers.
        """
        await self._require_open()
        return await calls.cluster_status(self._logs.servers(self._log or MAIN), timeout=self._timeout)


def _just_before(name: str) -> str:
    """Text that sorts before ``name``, with few topics in between. Surrogates can't be sent."""
    before = ord(name[-1]) - 1
    if before == 0xDFFF:
        before = 0xD7FF
    return name[:-1] + chr(before) + chr(0x10FFFF)
