"""Finds the public keys that may have signed a token, and keeps those of identity providers current.

A provider's keys are replicated state, which the leader updates every `REFRESH_S`. So an outage of the provider affects
no known key, even if nodes restart meanwhile.

Some providers sign with a new key as soon as they publish it. A node that meets an unknown ``kid`` therefore fetches
the JWKS itself, and uses the result until the leader has had time to store it. Anybody can send such a token, so a URL
is fetched at most once every `FETCH_PAUSE_S`.
"""

from __future__ import annotations

import math
import re
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

import structlog
import trio

from lanyinglog.access.certificates import MARK, is_rule
from lanyinglog.access.rights import Verifier
from lanyinglog.errors import BadRequest, BadToken, Busy, LanyingError
from lanyinglog.log.interfaces import ServedLog
from lanyinglog.machine.tokens.access import JWKS, Access
from lanyinglog.machine.tokens.key import Key
from lanyinglog.machine.tokens.signers import Signer, rotated

REFRESH_S = 300.0
FETCHED_VALID_S = 2 * REFRESH_S
"""How long a node uses public keys that it has fetched, and that the log lacks."""
FETCH_PAUSE_S = 5.0
FETCH_S_MAX = 5.0
JWKS_BYTES_MAX = 128 << 10
UNKNOWN_KIDS_MAX = 100
"""How many unknown kids are remembered for each URL. Tokens with further ones are rejected without a fetch."""
CHECK_S = 5.0
ENTRA_BACKDATED_S = 300
_ENTRA = re.compile(
    r"https://(login\.microsoftonline\.(com|us)|login\.partner\.microsoftonline\.cn|sts\.windows\.net"
    r"|sts\.chinacloudapi\.cn)/"
)
_GOOGLE = "accounts.google.com"
"""Google's tokens have this issuer, with or without ``https://``."""

Store = Callable[[str, str, Sequence[Signer]], Awaitable[None]]
"""Commits the signers of a key, given its name and its JWKS URL."""
_log = structlog.get_logger()


@dataclass(slots=True)
class _Source:
    """What this node knows about one JWKS URL."""

    signers: Sequence[Signer] = ()
    fetched_at: float = -math.inf
    tried_at: float = -math.inf
    problem: str | None = None
    is_fetching: bool = False
    wanted: set[str] = field(default_factory=set)  # kids that tokens have named since the last fetch began
    missing: set[str] = field(default_factory=set)  # kids that a fetch has looked for


class Issuers:
    """The signing keys of one log, by the ``iss`` of their tokens."""

    def __init__(self, service: ServedLog, cluster: str, store: Store) -> None:
        self._reader, self._proposer, self._cluster, self._store = service.reader, service.proposer, cluster, store
        self._indexed: tuple[Access | None, int] = None, 0
        self._by_issuer: dict[str, list[str]] = {}
        self._sources: dict[str, _Source] = {}
        self._asked = trio.Event()
        self._is_drill: bool | None = None

    def verifier_of(self, issuer: object, audiences: Sequence[object], kid: str) -> Verifier:
        """The verifier for a token's unverified claims. Raises `BadToken`, or `Busy` while ``kid`` is looked up."""
        keys = self._reader.access.keys
        if issuer == _GOOGLE and issuer not in self._index() and f"https://{issuer}" in self._index():
            issuer = f"https://{issuer}"
        names = self._index().get(issuer, []) if isinstance(issuer, str) else []
        if not names:
            if isinstance(issuer, str) and is_rule(issuer):
                raise BadToken(f"{issuer!r:.99} is a rule, and signs no tokens")
            raise BadToken(f"the log has no key {issuer!r:.200}, which is the token's issuer (iss)")
        name = next(
            (candidate for candidate in names if (keys[candidate].audience or self._cluster) in audiences), names[0]
        )
        key = keys[name]
        publics = self._publics(key, kid) if key.public == JWKS else [key.public]
        return Verifier(name, key.audience or self._cluster, publics, bool(key.issuer), key.issuer)

    def _index(self) -> dict[str, list[str]]:
        access = self._reader.access
        if self._indexed != (access, access.changes):
            self._indexed, self._by_issuer = (access, access.changes), {}
            for name, key in sorted(access.keys.items()):
                if not (is_rule(name) and key.public == MARK):
                    self._by_issuer.setdefault(key.issuer or name, []).append(name)
        return self._by_issuer

    def signers(self, key: Key) -> list[Signer]:
        """The public keys of a provider that are valid now."""
        signers = [signer for signer in key.signers if signer.is_valid(time.time())]
        source = self._sources.get(key.jwks_url)
        if source is not None and trio.current_time() < source.fetched_at + FETCHED_VALID_S:
            signers += [signer for signer in source.signers if signer not in signers]
        return signers

    def _publics(self, key: Key, kid: str) -> list[str]:
        if publics := [signer.public for signer in self.signers(key) if signer.kid == kid or not (signer.kid and kid)]:
            return publics
        unknown = f"the identity provider has no public key with the token's kid {kid!r:.99}"
        if not key.jwks_url:
            raise BadToken(f"{unknown}: load its current JWKS with key set --jwks")
        if self._is_drill:
            raise BadToken(f"{unknown}, as far as the backup knew: a drill fetches no JWKS")
        source = self._sources.setdefault(key.jwks_url, _Source())
        if len(source.wanted) < UNKNOWN_KIDS_MAX:
            source.wanted.add(kid)
            self._asked.set()
            if kid not in source.missing:
                raise Busy("the identity provider's public keys are being fetched: try again")
        raise BadToken(unknown + (", and its JWKS can't be fetched now" if source.problem else ""))

    def problem(self, key: Key) -> str | None:
        """Why this node's last fetch of the key's JWKS failed, if it did."""
        return self._sources[key.jwks_url].problem if key.jwks_url in self._sources else None

    async def fetch(self, url: str) -> Sequence[Signer]:
        """Fetches a JWKS. Raises `BadRequest` with the cause."""
        source = self._sources.setdefault(url, _Source())
        source.tried_at = trio.current_time()
        try:
            with trio.move_on_after(FETCH_S_MAX):
                source.signers = await trio.to_thread.run_sync(partial(_download, url), abandon_on_cancel=True)
                source.fetched_at, source.problem = trio.current_time(), None
                return source.signers
            raise BadRequest(f"{url} did not answer within {FETCH_S_MAX:g} s")
        except BadRequest as error:
            source.problem = error.message
            raise

    async def run(self, is_drill: Callable[[], bool | None] = lambda: False) -> None:
        """Fetches the JWKS that tokens ask for, and on the leader all of them in turn, once the cluster is known to be
        no drill. Runs until cancelled.
        """
        async with trio.open_nursery() as nursery:
            while True:
                urls = {key.jwks_url for key in self._reader.access.keys.values() if key.jwks_url}
                self._sources = {url: self._sources.get(url) or _Source() for url in urls}
                self._asked, now, wait_s = trio.Event(), trio.current_time(), CHECK_S
                self._is_drill = is_drill()
                for url, source in self._sources.items():
                    if self._is_drill is not False:
                        break
                    if source.is_fetching or not (source.wanted or self._proposer.lease() is not None):
                        continue
                    due_at = source.tried_at + (FETCH_PAUSE_S if source.wanted else REFRESH_S)
                    if now < due_at:
                        wait_s = min(wait_s, due_at - now)
                    else:
                        source.is_fetching = True
                        nursery.start_soon(self._refresh, url, source)
                with trio.move_on_after(wait_s):
                    await self._asked.wait()

    async def _refresh(self, url: str, source: _Source) -> None:
        wanted, problem = set(source.wanted), source.problem
        try:
            listed = await self.fetch(url)
            for name in list(self._reader.access.keys):
                key = self._reader.access.keys.get(name)
                if key is not None and key.jwks_url == url and self._proposer.lease() is not None:
                    signers = rotated(key.signers, listed, now=time.time(), overlap_s=key.overlap_s)
                    if signers != key.signers:
                        await self._store(name, url, signers)
        except LanyingError as error:
            if error.message != problem:
                _log.warning("jwks_not_refreshed", url=url, why=error.message)
        finally:
            known = source.missing if len(source.missing) < UNKNOWN_KIDS_MAX else set()
            source.missing = (known | wanted) - {signer.kid for signer in source.signers if not source.problem}
            source.wanted -= wanted
            source.is_fetching = False
            self._asked.set()


def usual_backdating_s(issuer: str) -> int:
    """How long before their real issue the provider dates its tokens. Microsoft Entra ID is known to do so."""
    return ENTRA_BACKDATED_S if _ENTRA.match(issuer) else 0


def _download(url: str) -> Sequence[Signer]:
    # These imports cost memory and time that most nodes don't need.
    from lanyinglog.access.jwks import read_jwks
    from lanyinglog.net.download import download

    return read_jwks(download(url, bytes_max=JWKS_BYTES_MAX, timeout_s=FETCH_S_MAX))
