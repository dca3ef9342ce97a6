"""The scenarios of the contract. Each runs in one `Cell`, whatever its client and role.

`require_time` marks what a busy machine can cause too: a process that stands still looks like a silent node. A pause is
either a scenario's subject, or the time in which something must not happen.
"""

from __future__ import annotations

import asyncio
import itertools
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from acceptance.assertions import Violated, require, require_time
from acceptance.contract import calls, handlers, starts
from acceptance.contract.cell import CALLERS, ROLES, STREAMS, Cell, Failed
from acceptance.contract.driver import FAILING, HUNG, SLOW, Driver
from acceptance.contract.network import Connection
from lanyinglog.groups.delivery.diagnosis import STUCK_TIMEOUTS

FAILOVER_S, FAILOVER_BEHIND_PROXY_S = 5, 10
CLOSE_S = 5
DELAY_S = 0.75
"""No client has a shorter timeout."""
QUIET_S = 2
ACTIVE_S, IDLE_S, IDLE_WAKEUPS_MAX = 22, 20, 4
"""A presence list settles after 10 s, and is active for 10 s more. Then each of two connections may ping twice."""


@dataclass(frozen=True)
class Scenario:
    run: Callable[[Cell], Awaitable[None]]
    roles: Sequence[str] = ROLES
    why_not: Callable[[Driver, str], str | None] = lambda driver, role: None
    involves_proxy: bool = False
    """Otherwise a quick run does not repeat it behind the proxies."""
    own_nodes: int = 0
    """The size of its cluster, if it can't share the node of the others."""
    since: int = 1
    """The version of the drivers' protocol that it needs."""
    rewinds: bool = False
    """Whether it takes acknowledged writes back on purpose."""

    @property
    def name(self) -> str:
        return self.run.__name__


async def _fail_over(cell: Cell) -> None:
    before = [relay.opened for relay in cell.network.nodes]
    seconds = await cell.step()
    limit_s = FAILOVER_BEHIND_PROXY_S if cell.proxy else FAILOVER_S
    if cell.proxy == "nginx" and not cell.driver.has_affinity:  # the contract's exception
        limit_s *= 2 ** max(0, cell.network.opened_in_vain(before) - 2)
    cell.require_within(seconds, limit_s, "going on")


async def _require_no_delay(cell: Cell, work: Awaitable[object]) -> None:
    """A client may try a dead connection beside others, as long as no call waits for it."""
    began, before = time.monotonic(), cell.network.sent_in_vain
    await work
    seconds = time.monotonic() - began
    require_time(
        cell.network.sent_in_vain == before or seconds < cell.scale.time_limit(DELAY_S),
        f"later work has waited {seconds:.1f} s for a dead connection",
    )


def _other_callers(cell: Cell) -> list[str]:
    return [role for role in ("publisher", "table") if cell.has(role)]


async def silent_node(cell: Cell) -> None:
    await cell.begin()
    cell.network.before_reply(lambda connection: connection.relay.go_silent())
    before = [relay.opened for relay in cell.network.nodes]
    await _fail_over(cell)
    if (
        cell.proxy == "nginx"
        and cell.role in ("publisher", "device", "subscriber", "watch")
        and cell.driver.has_affinity
    ):
        # A call has opened one connection there, whose reply was lost. A stream had its own already.
        returns = cell.network.opened_in_vain(before) - (cell.role in CALLERS)
        require_time(returns <= 0, f"nginx has chosen the silent node {returns} times more")
    for _ in range(3):  # a proxy may choose that node again
        await _fail_over(cell)
    require(any(relay.is_silent for relay in cell.network.nodes), "the client does not use the given addresses")
    await cell.verify()


async def later_calls(cell: Cell) -> None:
    await cell.begin()
    cell.network.before_reply(lambda connection: connection.relay.go_silent())
    await asyncio.gather(cell.step(), asyncio.sleep(FAILOVER_S))  # the fault may hit a receipt that no step awaits
    await cell.verify()
    for _ in range(3):
        for role in _other_callers(cell):
            await _require_no_delay(cell, cell.call(role))
        if cell.role in CALLERS:
            await _require_no_delay(cell, cell.step())
        elif cell.role != "worker":  # its next poll may still take a job
            await _stop(cell, "stop")
            cell.received.clear()
            await cell.follow()
            await _require_no_delay(cell, cell.step())


async def dead_connections(cell: Cell) -> None:
    await cell.begin()
    others = _other_callers(cell)
    await asyncio.gather(*(cell.call(role) for role in [*others, *[cell.role] * 3 * (cell.role == "device")]))
    await cell.step()
    cell.network.kill_connections()
    await _fail_over(cell)
    for role in others:
        await _require_no_delay(cell, cell.call(role))
    await cell.verify()


async def idle(cell: Cell) -> None:
    await cell.begin()
    since = time.monotonic() + ACTIVE_S
    await asyncio.sleep(ACTIVE_S + IDLE_S)
    times = sorted(at for relay in cell.network.links for at in relay.used_at if at > since)
    wakeups = sum(later - earlier > 1 for earlier, later in itertools.pairwise([0.0, *times]))
    is_quiet = wakeups <= IDLE_WAKEUPS_MAX and len(times) <= 4 * IDLE_WAKEUPS_MAX
    require_time(is_quiet, f"in {IDLE_S} s it has sent or received {len(times)} times, in {wakeups} bursts")
    await cell.step()
    await cell.verify()


def _runs_on_no_phone(driver: Driver, role: str) -> str | None:
    if driver.uses_tcp:
        return "a client over TCP runs on a server, and pings for as long as it waits"
    return "a worker stays active, because its leader must notice if it freezes" if role == "worker" else None


async def slow_link(cell: Cell) -> None:
    cell.timeout_s = cell.ack_timeout_s = cell.wait_s_max = 120  # as docs/slow-links.md advises
    await cell.begin()
    for relay in cell.network.links:
        relay.is_slow = True
    cell.padding = secrets.token_urlsafe(9_000)  # 5 s on this link
    for _ in range(2):
        await (cell.step() if cell.role in CALLERS else cell.receive(await cell.add()))
    await cell.verify()


async def lost_reply(cell: Cell) -> None:
    await cell.begin()
    for skipped in range(3):
        cell.network.before_reply(Connection.cut, skipped=skipped)
        await cell.step()
        await cell.step()
    await cell.verify()


async def lost_refusal(cell: Cell) -> None:
    """Valid publishes travel with a forbidden one."""
    await cell.begin()
    for skipped in range(3):
        cell.network.before_reply(Connection.cut, skipped=skipped)
        calls = [cell.step(), cell.do("publish", topic="forbidden", text=""), cell.step(), cell.step()]
        first, refusal, *others = await asyncio.gather(*calls, return_exceptions=True)
        require(isinstance(refusal, Failed), f"a forbidden publish has ended with {refusal!r}")
        for result in (first, *others):
            is_in_doubt = cell.driver.pipelines and str(result).startswith("outcome_unknown")
            require(is_in_doubt or not isinstance(result, Exception), f"a valid publish has failed: {result}")
    await cell.verify()


async def _stop(cell: Cell, op: str) -> None:
    began = time.monotonic()
    await cell.do(op)
    await cell.until(lambda: cell.end, "the stream has not ended")
    cell.require_within(time.monotonic() - began, CLOSE_S, "ending the stream")


async def _end_stream(cell: Cell, op: str) -> None:
    """Ends it in the midst of a job, or else after a pause."""
    if cell.role == "worker":
        await cell.receive(await cell.add(SLOW))
    else:
        await asyncio.sleep(QUIET_S)
    await _stop(cell, op)
    late = await cell.add()
    require(not await cell.happens(lambda: late in cell.received, QUIET_S), "it has taken an item after its end")
    if cell.role == "worker":
        if op == "close":
            await cell.connect()
        await cell.follow()
        await cell.verify()


async def stop(cell: Cell) -> None:
    await cell.begin()
    await _end_stream(cell, "stop")
    for role in _other_callers(cell):
        await cell.call(role)


async def stop_during_job(cell: Cell) -> None:
    """The running job ends where it began, and the next worker gets only those that were waiting."""
    cell.ack_timeout_s = 30
    await cell.begin()
    running = await cell.add(SLOW)
    await cell.add()
    await cell.receive(running)
    await _stop(cell, "stop")
    await cell.follow()
    await cell.verify()
    require(cell.received.count(running) == 1, "the job has run again after a clean stop")


async def _why_stuck(cell: Cell) -> str | None:
    """What `doctor` would report of the cell's group."""
    return (await cell.backend.client.ask("group_info", group=cell.name)).get("stuck")


async def hung_handler(cell: Cell) -> None:
    async def is_reported() -> bool:
        return "has had message" in (await _why_stuck(cell) or "")

    cell.ack_timeout_s = 4
    await cell.begin()
    await cell.receive(await cell.add(HUNG))
    await cell.add()
    await asyncio.sleep(STUCK_TIMEOUTS * cell.ack_timeout_s)
    try:
        await cell.eventually(is_reported, "a handler that hangs is not reported")
    except Violated as error:  # a worker that stands still loses its job
        require_time(False, str(error))


async def retried_job(cell: Cell) -> None:
    """The wait for a retry is not the handler's time."""
    cell.ack_timeout_s = 3
    await cell.begin()
    backoff_s = STUCK_TIMEOUTS * cell.ack_timeout_s
    await cell.backend.client.set_group(cell.name, backoff=[backoff_s])
    await cell.receive(failing := await cell.add(FAILING))
    cell.wait_s_max += backoff_s
    await cell.until(lambda: cell.received.count(failing) > 1, "the job is not retried")
    waiting = await cell.add()

    async def goes_on() -> bool:
        require("has had message" not in (why := await _why_stuck(cell) or ""), f"a retry is called stuck: {why}")
        return waiting in cell.received

    await cell.eventually(goes_on, "the next job has not begun")


async def election(cell: Cell) -> None:
    """The leader of three real nodes dies while the client is at work."""
    await cell.begin()
    killing = asyncio.ensure_future(cell.meet(cell.backend.kill_leader))
    while not killing.done():
        await cell.step()
        await asyncio.wait([killing], timeout=1)
    await cell.step()
    await cell.step()
    await cell.verify()


async def user_changes(cell: Cell) -> None:
    """The token function returns another user's token. What begins after that is done as that user."""
    await cell.begin()
    cell.issue_token(user=(next_user := f"{cell.user}next"))
    if cell.role == "subscriber":
        await cell.call("publisher")
        require(await cell.backend.places_of(next_user) == 1, "a new connection acts as the previous user")
        return
    if cell.driver.keeps_token:
        await cell.do("register", token=next_user)
    await cell.do("prefer", zone="Asia/Tokyo")

    async def is_stored() -> bool:
        previous, present = [await cell.backend.client.push.preferences(user) for user in (cell.user, next_user)]
        require(previous.zone != "Asia/Tokyo", "it has changed the previous user's preferences")
        return present.zone == "Asia/Tokyo"

    await cell.eventually(is_stored, "the preference is not stored")


def _keeps_its_user(driver: Driver, role: str) -> str | None:
    is_kept = driver.keeps_token and role != "device"
    return _takes_no_token(driver, role) or ("the client keeps its token until a phone registers" if is_kept else None)


async def close(cell: Cell) -> None:
    await cell.begin()
    if cell.role in STREAMS:
        await _end_stream(cell, "close")
        return
    is_sent = asyncio.Event()

    def hold_reply(_: Connection) -> None:
        for relay in cell.network.nodes:
            relay.go_silent()
        is_sent.set()

    cell.network.before_reply(hold_reply)
    unanswered = asyncio.ensure_future(cell.step())
    await asyncio.wait_for(is_sent.wait(), cell.wait_s_max)
    began = time.monotonic()
    await cell.do("close")
    require(not await _succeeds(unanswered), "a call without a reply has succeeded")
    require(not await _succeeds(cell.step()), "a call of a closed client has succeeded")
    cell.require_within(time.monotonic() - began, CLOSE_S, "closing")
    await asyncio.sleep(QUIET_S)
    opened = cell.network.opened
    await asyncio.sleep(QUIET_S)
    require_time(cell.network.opened == opened, "the closed client still connects")


async def _succeeds(work: Awaitable[object]) -> bool:
    """False if the client has reported an error with its cause."""
    with suppress(Failed):
        await work
        return True
    return False


async def _sign_out(cell: Cell) -> bool:
    """Signs out and closes at once. Returns whether the call has succeeded, in which case the device must be gone."""

    async def is_gone() -> bool:
        return not await cell.backend.client.push.devices(cell.user)

    if not await _succeeds(cell.do("sign_out")):
        return False
    await cell.eventually(is_gone, "the phone is still registered after its sign-out")
    return True


async def sign_out(cell: Cell) -> None:
    await cell.begin()
    require(await _sign_out(cell), "the sign-out has failed on a sound network")
    for fault in (Connection.cut, lambda connection: connection.relay.go_silent()):
        await cell.connect()
        await cell.do("register", token=cell.user)
        cell.network.before_reply(fault)
        await _sign_out(cell)


async def sign_out_offline(cell: Cell) -> None:
    await cell.begin()
    for relay in cell.network.links:
        relay.go_offline()
    require(not await _sign_out(cell), "the sign-out has succeeded without a network")


async def offline(cell: Cell) -> None:
    await cell.begin()
    if cell.role in STREAMS:
        await cell.receive(await cell.add(SLOW))
    for relay in cell.network.links:
        relay.go_offline()
    outage_s = cell.scale.pick(60, 35)  # longer than the 30 s for which a call is retried
    cell.wait_s_max += outage_s
    meanwhile = asyncio.ensure_future(cell.step() if cell.role in CALLERS else cell.add())
    await asyncio.sleep(outage_s)
    for relay in cell.network.links:
        relay.is_offline = False
    await _succeeds(meanwhile)
    if cell.role in CALLERS:
        await cell.eventually(lambda: _succeeds(cell.step()), "calls still fail")
    elif not await _succeeds(cell.step()):
        require(cell.driver.uses_tcp, f"nobody restarts a page's or an app's stream, and it has ended: {cell.end}")
        return
    await cell.verify()


async def _outlive_token(cell: Cell) -> None:
    life_s = 4
    cell.issue_token(life_s)
    expires_at = time.monotonic() + life_s
    beginning = asyncio.ensure_future(cell.begin())
    await cell.until(lambda: cell.tokens_fetched, "no token was fetched")
    cell.issue_token()
    await beginning
    await asyncio.sleep(expires_at + QUIET_S - time.monotonic())


async def close_expired(cell: Cell) -> None:
    """A client that was idle for longer than its token lasts publishes, and is closed at once."""
    await _outlive_token(cell)
    publishing = cell.send("publish", topic=f"{cell.name}.sent", text="last")
    await cell.do("close")
    if await _succeeds(cell.result(publishing)):
        cell.published.append("last")
    else:
        require(not cell.driver.finishes_calls, "closing has dropped a publish that was begun")
        cell.failed_writes.add("last")
    await cell.verify()


async def expired_token(cell: Cell) -> None:
    await _outlive_token(cell)
    await cell.step()
    await cell.step()
    await cell.verify()


def _takes_no_token(driver: Driver, role: str) -> str | None:
    return None if driver.takes_tokens else "the client takes no token"


def _takes_no_time(driver: Driver, role: str) -> str | None:
    if role in driver.starts_at_times:
        return None
    return "the client takes no time for that start, or only one that is never ambiguous"


async def restore(cell: Cell) -> None:
    await cell.begin()
    await cell.meet(cell.backend.back_up)
    if cell.role == "device":
        await cell.do("register", token=cell.user)  # the backup lacks the new secret
    await cell.step()
    await cell.meet(cell.backend.restore)
    cell.issue_token()
    if cell.role == "device":
        await _sign_out(cell)
        return
    try:
        await cell.step()
    except Failed as error:
        require(cell.role in STREAMS and str(error).startswith("rewound"), f"it does not name the cause: {error}")


async def ordinary_use(cell: Cell) -> None:
    await cell.begin()
    for _ in range(4):
        await cell.step()
        for role in _other_callers(cell):
            await cell.call(role)
    await cell.verify()
    push_calls = sum(relay.push_calls for relay in cell.network.links) + 2  # a poll and a receipt may not be sent yet
    tokens_max = 1 if cell.driver.keeps_token else cell.network.opened + push_calls
    require(cell.tokens_fetched <= tokens_max, f"it has fetched {cell.tokens_fetched} tokens")
    producers = {producer for relay in cell.network.nodes for producer in relay.producers}
    places = await cell.backend.places_of(cell.user) if cell.driver.takes_tokens else len(producers)
    require(places == bool(cell.published), f"it has taken {places} idempotency places")


async def pause(cell: Cell) -> None:
    await cell.begin()
    await cell.step()
    opened = cell.network.opened
    await asyncio.sleep(3)
    round_trips = cell.network.round_trips
    await cell.step()
    require_time(cell.network.opened == opened, f"it has opened {cell.network.opened - opened} more connections")
    round_trips = cell.network.round_trips - round_trips
    require_time(cell.role in STREAMS or round_trips <= 4, f"a call took {round_trips} round trips")
    await cell.verify()


SCENARIOS = (
    # The longest come first.
    Scenario(offline),
    Scenario(slow_link),
    Scenario(idle, why_not=_runs_on_no_phone),
    Scenario(sign_out_offline, ["device"]),
    Scenario(restore, own_nodes=1, rewinds=True),
    Scenario(hung_handler, ["worker"], since=2),
    Scenario(retried_job, ["worker"], since=2),
    Scenario(election, own_nodes=3, since=2),
    Scenario(silent_node, involves_proxy=True),
    Scenario(later_calls, involves_proxy=True),
    Scenario(dead_connections, involves_proxy=True),
    Scenario(lost_reply, involves_proxy=True),
    Scenario(lost_refusal, ["publisher"], why_not=_takes_no_token, involves_proxy=True),
    Scenario(close),
    Scenario(stop, STREAMS),
    Scenario(stop_during_job, ["worker"], since=2),
    Scenario(user_changes, ["device", "subscriber"], why_not=_keeps_its_user, since=2),
    Scenario(close_expired, ["publisher"], why_not=_takes_no_token, since=2),
    Scenario(sign_out, ["device"]),
    Scenario(expired_token, why_not=_takes_no_token),
    Scenario(pause),
    Scenario(ordinary_use),
    Scenario(calls.reused_key, ["publisher"], since=3),
    Scenario(calls.kept_headers, ["table"], since=3),
    Scenario(calls.kept_role, ["table"], since=3),
    Scenario(calls.kept_rules, ["table"], since=3),
    Scenario(calls.missing_result, ["table"], since=3),
    Scenario(calls.missing_seq, ["table"], since=3),
    Scenario(calls.unknown_option, ["publisher"], since=3),
    Scenario(calls.exact_count, ["subscriber"], since=3),
    Scenario(calls.failed_transaction, ["worker"], since=3),
    Scenario(calls.failed_block, ["publisher"], since=3),
    Scenario(calls.own_message, ["subscriber"], since=3),
    Scenario(calls.reused_notify_key, ["publisher"], since=4),
    Scenario(calls.reused_timer_key, ["publisher"], since=4),
    Scenario(calls.zoneless_timer, ["publisher"], since=4),
    Scenario(calls.zoneless_broadcast, ["publisher"], since=4),
    Scenario(calls.zoneless_quiet, ["publisher"], since=4),
    Scenario(calls.empty_audience, ["publisher"], since=4),
    Scenario(calls.text_for_list, ["publisher"], since=4),
    Scenario(calls.nested_value, ["publisher"], since=4),
    Scenario(calls.backend_key, ["publisher"], since=3),
    Scenario(calls.end_user_key, ["publisher"], why_not=_takes_no_token, since=3),
    Scenario(handlers.key_shared_order, ["worker"], since=5),
    Scenario(handlers.exclusive_order, ["worker"], since=5),
    Scenario(handlers.lost_job, ["worker"], since=5),
    Scenario(handlers.lost_commit, ["worker"], since=5),
    Scenario(handlers.lost_commit_reply, ["worker"], since=5),
    Scenario(starts.start_beyond_end, ["subscriber", "worker"], since=5),
    Scenario(starts.zoneless_start, ["subscriber", "worker"], why_not=_takes_no_time, since=5),
    Scenario(calls.wrong_deletion, ["publisher"], since=6),
)
