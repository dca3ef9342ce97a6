"""Checks the passwords of a process's MQTT clients: in one thread, fairly between addresses, and with few guesses.

Verdicts are remembered under a keyed digest, so devices that share a login share one slow hash. A device that repeats
an outdated password costs nothing either, and does not count as guessing.

Guesses at a name are limited for each client id at an address, for each address, and for all addresses together. The
last limit applies only to addresses that have guessed, and a device that has signed in before has only the first. So a
guesser holds up no other name, no other address, and no known device. A generated password can't be guessed, and is
accepted whatever the limits say.

Invariants

1. The limits are applied before a remembered verdict of "right" is, and a guess is counted before it waits. Otherwise
   the absence of a quick answer would be a free verdict.
2. An unknown name takes the same path as a wrong password, with the hash of another login.
"""

from __future__ import annotations

import hmac
import math
import secrets
from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Any

import structlog
import trio

from lanyinglog.access.passwords import PasswordHash
from lanyinglog.access.rejections import TooManyGuesses, WrongPassword
from lanyinglog.errors import Busy
from lanyinglog.format.logins import LOGINS_MAX
from lanyinglog.machine.tokens.access import Access, Login
from lanyinglog.net.by_address import ByAddress

REFUSAL_S = 1.0
"""No refusal comes sooner, so that its time does not tell which hash was computed."""
OF_DEVICE, OF_ADDRESS, OF_NAME = (10, 10.0), (30, 5.0), (100, 1.0)
"""The guesses that each limit allows at once, and the seconds for each further one."""
SUSPECT_S = 600.0
"""How long after a wrong password the limit of the whole name applies to an address."""
QUEUED_MAX = 10_000
REMEMBERED_MAX = LOGINS_MAX
"""Of each: right passwords, wrong ones, devices, and limits. The least recently noted go first."""
BATCH_MS, BATCH_MAX = 20.0, 25
"""The work for one trip to the thread. A trip for each hash would make them all wait for a busy event loop."""
CHECKS_PER_S, BURST_S, BACKLOG_S = 150, 0.4, 16.0
"""When a node has died, its clients are let in at this rate, so that those who are connected are still served quickly.
The rate rises if the backlog would take longer than `BACKLOG_S`."""
OVERLOADED = "too many passwords are waiting to be checked: retry, or try another node"

log = structlog.get_logger()


@dataclass(slots=True, eq=False)
class _Check:
    """One password that waits for its hash and verdict. ``limits`` were charged for it. Without ``is_real``, the name
    is unknown. A dropped check has no verdict.
    """

    digest: bytes
    password: bytes
    stored: PasswordHash
    is_real: bool
    limits: dict[int, _GuessLimit]
    is_right: bool | None = None
    done: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class _GuessLimit:
    """A leaky bucket, which is empty at ``free_at``."""

    at_once: int
    interval_s: float
    free_at: float = -math.inf
    wrong_at: float = -math.inf

    def is_reached(self, now: float) -> bool:
        return self.free_at > now + (self.at_once - 1) * self.interval_s


class PasswordChecker:
    """Checks the passwords of logins in one thread, and limits guesses. ``access`` returns the current logins. The
    caller runs `run`.
    """

    def __init__(self, access: Callable[[], Access]) -> None:
        self._access = access
        self._secret = secrets.token_bytes(32)
        self._right: OrderedDict[bytes, None] = OrderedDict()
        self._wrong: OrderedDict[bytes, None] = OrderedDict()
        self._devices: OrderedDict[int, None] = OrderedDict()
        self._limits: OrderedDict[int, _GuessLimit] = OrderedDict()
        self._pending: dict[bytes, _Check] = {}
        self._queued: ByAddress[_Check] = ByAddress()
        self._rotation: OrderedDict[str, None] = OrderedDict()  # the networks with queued checks, in serving order
        self._arrived = trio.lowlevel.ParkingLot()

    async def check(self, name: str, password: bytes, *, network: str, client_id: str) -> Login:
        """Checks ``password`` for the login ``name``, and returns that login, which may have changed meanwhile. Raises
        `WrongPassword` or `Busy`.
        """
        refuse_at, login = trio.current_time() + REFUSAL_S, self._login(name)
        try:
            if await self._is_right(name, password, login, network, client_id) and login:
                return login
        except TooManyGuesses:
            if login and (stored := PasswordHash.decode(login.password_hash)).is_generated and stored.matches(password):
                return login  # that hash takes less time than accepting the connection did
            await trio.sleep_until(refuse_at)
            raise
        await trio.sleep_until(refuse_at)
        newer = self._login(name)  # this process may have been behind a `login add` that had returned
        if newer and newer != login and await self._is_right(name, password, newer, network, client_id):
            return newer
        raise WrongPassword(f"the password is wrong for the user name {name!r:.80}, or there is no such login")

    def _login(self, name: str) -> Login | None:
        login: Login | None = self._access().logins.get(name)
        return login

    async def _is_right(self, name: str, password: bytes, login: Login | None, network: str, client_id: str) -> bool:
        stored = b"" if login is None else login.password_hash
        digest = hmac.digest(self._secret, repr((name, stored, password)).encode(), "sha256")[:16]
        if digest in self._wrong:
            _remember(self._wrong, digest)
            return False
        device = hash((name, network, client_id))
        limits = self._limits_for(name, network, device)
        if digest not in self._right:
            check = self._pending.get(digest) or self._enqueue(digest, password, login, network, limits)
            await check.done.wait()
            if check.is_right is None:
                raise Busy(OVERLOADED)
            if not check.is_right:
                return False
        _remember(self._right, digest)
        if client_id:
            _remember(self._devices, device)
        return True

    def _limits_for(self, name: str, network: str, device: int) -> dict[int, _GuessLimit]:
        """The limits that a guess counts for, by their keys. Raises `TooManyGuesses`."""
        now, rates = trio.current_time(), {device: OF_DEVICE}
        if device not in self._devices:
            rates |= {hash((name, network)): OF_ADDRESS, hash(name): OF_NAME}
        limits = {key: self._limits.get(key) or _GuessLimit(*rate) for key, rate in rates.items()}
        is_suspect = any(now < limit.wrong_at + SUSPECT_S for key, limit in limits.items() if rates[key] != OF_NAME)
        if any(limit.is_reached(now) for key, limit in limits.items() if is_suspect or rates[key] != OF_NAME):
            raise TooManyGuesses(f"too many wrong passwords for the user name {name!r:.80} from this address: wait")
        return limits

    def _enqueue(
        self, digest: bytes, password: bytes, login: Login | None, network: str, limits: dict[int, _GuessLimit]
    ) -> _Check:
        for key, limit in limits.items():
            limit.free_at = max(limit.free_at, trio.current_time()) + limit.interval_s
            _remember(self._limits, key, limit)
        model = login or next(iter(self._access().logins.values()), None)
        stored = PasswordHash(1, b"") if model is None else PasswordHash.decode(model.password_hash)
        check = self._pending[digest] = _Check(digest, password, stored, login is not None, limits)
        self._queued.add(network, check)
        self._rotation.setdefault(network)
        if len(self._queued) > QUEUED_MAX:
            busiest = self._queued.busiest()
            self._finish(self._dequeue(busiest, next(reversed(self._queued.of(busiest)))), None)
        self._arrived.unpark()
        return check

    def _dequeue(self, network: str, check: _Check) -> _Check:
        self._queued.discard(network, check)
        if not self._queued.of(network):
            del self._rotation[network]
        return check

    async def run(self) -> None:
        """Hashes the queued passwords in batches, at a limited rate, until cancelled. A check outlives its client,
        whose next attempt then finds the verdict.
        """
        thread, free_at, backlog = trio.CapacityLimiter(1), -math.inf, 0
        while True:
            while not self._queued:
                backlog = 0
                await self._arrived.park()
            await trio.sleep_until(free_at - BURST_S)
            backlog = max(backlog, len(self._queued))
            batch = self._next_batch()
            free_at = max(free_at, trio.current_time()) + len(batch) / max(CHECKS_PER_S, backlog / BACKLOG_S)
            verdicts = await trio.to_thread.run_sync(_verdicts, batch, limiter=thread)
            for check, is_right in zip(batch, verdicts, strict=True):
                self._finish(check, is_right)

    def _next_batch(self) -> list[_Check]:
        batch: list[_Check] = []
        work_ms = 0.0
        while self._queued and work_ms < BATCH_MS and len(batch) < BATCH_MAX:
            self._rotation.move_to_end(network := next(iter(self._rotation)))
            batch.append(self._dequeue(network, next(iter(self._queued.of(network)))))
            work_ms += batch[-1].stored.work_ms
        return batch

    def _finish(self, check: _Check, is_right: bool | None) -> None:
        if is_right is not None:
            _remember(self._right if is_right else self._wrong, check.digest)
        now = trio.current_time()
        for key, limit in check.limits.items():
            if is_right:
                limit.free_at -= limit.interval_s
            elif is_right is not None:
                limit.wrong_at = now
            if max(limit.free_at, limit.wrong_at + SUSPECT_S) <= now:
                self._limits.pop(key, None)
        del self._pending[check.digest]
        check.is_right = is_right
        check.done.set()


def _verdicts(checks: Sequence[_Check]) -> list[bool | None]:
    return list(map(_verdict, checks))


def _verdict(check: _Check) -> bool | None:
    try:
        return check.stored.matches(check.password) and check.is_real
    except Exception as error:  # such as a lack of memory, which must not stop the process
        log.error("mqtt_failed", why=repr(error), exc_info=error)
        return None


def _remember(table: OrderedDict[Any, Any], key: Hashable, value: object = None) -> None:
    table[key] = value
    table.move_to_end(key)
    if len(table) > REMEMBERED_MAX:
        table.popitem(last=False)
