"""Token signing keys and revocations, as replicated state, so that all nodes admit the same clients.

A *key* belongs to an application that signs tokens for its users (`access.tokens`), which need no certificate of the
cluster. The log holds the public key and the maximum rights of its tokens. Nobody can forge a token from the log.

Revoking a user voids the tokens issued until then, but not later ones. When the table is full, revocations whose tokens
have all expired are dropped. `revocation` explains how they cope with wrong clocks.

A *login* is a user of a key who has a password in place of tokens. Revoking the user deletes it. Like a token, it is
void while its key is removed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from sortedcontainers import SortedDict

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.key_fields import KEY_FIELDS, LIFE_S_MAX
from lanyinglog.format.levels import (
    LOGINS_SINCE,
    LONG_USERS_SINCE,
    PROVIDERS_SINCE,
    REVOKED_AGAIN_SINCE,
    REVOKED_FOR_GOOD_SINCE,
    REVOKED_TOGETHER_SINCE,
    WALL_TIME_SINCE,
)
from lanyinglog.format.logins import LOGINS_MAX
from lanyinglog.format.notifications import USER_BYTES_MAX, user_key
from lanyinglog.machine.recent_changes import RecentChanges
from lanyinglog.machine.state_part import ApplyContext
from lanyinglog.machine.tokens.key import Key
from lanyinglog.machine.tokens.revocation import SECOND_NS, Admission, Correction, Revocation
from lanyinglog.machine.tokens.signers import checked_signers

KEYS_MAX = 1_000
REVOKED_MAX = 100_000
ADMISSIONS_MAX = 20_000
"""The most records of tokens admitted before their ``iat``. Beyond it, the 10 % with the earliest ``iat`` go."""
JWKS = "jwks"
"""In place of the public key of a key that has ``signers``."""
NAME_BYTES_MAX = 64
"""The longest name of a key, and before `LONG_USERS_SINCE` of a user."""
AUDIT_TOPIC = "$sys.access"
"""The audit topic, which records who changed which key, and how."""
_REVOKED = "\0"
"""Separates key name and user in the row key of a revocation. No name contains it."""
LOGIN_ROW = 2 * _REVOKED
"""Begins the row key of a login."""
_HASH_BYTES_MAX = 256


class Login(NamedTuple):
    """A user of ``key`` who signs in with a password. Only `access.passwords` reads the hash."""

    key: str
    password_hash: bytes


def check_name(noun: str, name: object) -> str:
    """Returns ``name`` if it is valid for a ``key`` or a ``user``, else raises `BadRequest`."""
    bytes_max = USER_BYTES_MAX if noun == "user" else NAME_BYTES_MAX
    if type(name) is str and not name.isprintable():
        raise _bad_name(noun, name, bytes_max)
    checked = _check_applied_name(noun, name, bytes_max)
    if noun == "user":
        user_key(checked)  # or the user could sign in, but have no devices or inbox
    return checked


def user_bytes_max(level: int) -> int:
    """The longest name of a user whom a log at this feature level can revoke."""
    if level >= LONG_USERS_SINCE:
        return USER_BYTES_MAX
    return NAME_BYTES_MAX


def _check_applied_name(noun: str, name: object, bytes_max: int = NAME_BYTES_MAX) -> str:
    """Returns ``name`` if its type and length are valid, or raises `BadRequest`. This is the deterministic part of
    `check_name`, for applying commands. Which characters are printable depends on the Python version, so only the
    leader checks that, before it proposes the command.
    """
    if type(name) is not str or _REVOKED in name or not 1 <= len(name.encode()) <= bytes_max:
        raise _bad_name(noun, name, bytes_max)
    return name


def _bad_name(noun: str, name: object, bytes_max: int) -> BadRequest:
    return BadRequest(f"the name of a {noun} must be 1 to {bytes_max} bytes of printable text, not {name!r:.99}")


class Access:
    """The signing keys, revocations, admissions and logins, as a part of the state."""

    def __init__(self) -> None:
        self.keys: dict[str, Key] = {}
        self.recent: RecentChanges[tuple[str, str]] = RecentChanges()
        """Whose rights have changed, by key and user. An empty user means all users of the key."""
        self.revocations: dict[tuple[str, str], Revocation] = {}
        """By key and user. An empty user means all users of the key."""
        self.latest_ns = 0
        """An upper bound for the times of all revocations. It only saves scans, so nodes need not agree on it."""
        self.admissions: dict[bytes, Admission] = {}
        self.logins: SortedDict = SortedDict()
        """Each `Login` by its name."""
        self.recent_rows: RecentChanges[str] = RecentChanges()
        """The rows that have changed, for feeds. Unlike `recent`, it has those that change nobody's rights."""
        self._changed: set[bytes] = set()

    @property
    def changes(self) -> int:
        """A version counter by which observers detect a change."""
        return self.recent.count

    def revocations_of(self, key: str, user: str) -> list[Revocation]:
        """The revocations that concern the tokens which ``key`` has signed for ``user``."""
        return [self.revocations[key, name] for name in (user, "") if (key, name) in self.revocations]

    def has_admission(self, admission: Admission) -> bool:
        """Whether the log knows that this token was admitted, by then or earlier."""
        known = self.admissions.get(admission.fingerprint)
        return known is not None and known.entry <= admission.entry

    def voids(self, admission: Admission) -> bool:
        """Whether a revocation came after ``admission``."""
        return any(
            revocation.entry > admission.entry for revocation in self.revocations_of(admission.key, admission.user)
        )

    def change(self, body: bytes, at: ApplyContext) -> None:
        """Applies a command that changes a key or its logins, or revokes its tokens (`encode_access`)."""
        try:
            verb, name, *values = codec.unpack(body)
            _CHANGES[verb](self, _check_applied_name("key", name), at, *values)
        except (ProtocolError, ValueError, TypeError, KeyError, AttributeError) as error:
            raise BadRequest(f"invalid key command: {error}") from error
        if not verb.startswith("login_"):  # those concern none of the key's other users
            user = values[0] if verb == "revoke" else ""
            self.recent.note((name, user))

    def _set(self, name: str, at: ApplyContext, values: Mapping[str, Any], wall_ns: Sequence[int] = ()) -> None:
        if name not in self.keys and len(self.keys) >= KEYS_MAX:
            raise BadRequest(f"the log has {KEYS_MAX} keys already: remove some")
        for field in KEY_FIELDS:
            if field.is_gated and field.name in values and at.level < field.since:
                raise _needs_higher_level(field.feature)
        before = self.keys.get(name)
        key = Key.of(values)
        now_ns = _wall_times(wall_ns, at)[0]
        self.keys[name] = key
        self._note_row(name.encode())
        if before is not None and key.life_s > before.life_s and at.level >= REVOKED_FOR_GOOD_SINCE:
            # Dropped revocations covered tokens older than this, which a longer lifetime would revive.
            over = Revocation((max(0, now_ns - before.life_s * SECOND_NS),), at.timestamp)
            self._put(name, "", over.joined(self.revocations.get((name, ""))))

    def _rotate(self, name: str, at: ApplyContext, url: str, signers: Sequence[Sequence[object]], *_: object) -> None:
        """Replaces a key's signers with those from its JWKS ``url``. It changes nothing else, so that it can't undo an
        administrator's change that came just before.
        """
        key = self._known(name)
        if at.level < PROVIDERS_SINCE or key.jwks_url != url:
            raise BadRequest(f"the key {name!r} does not take its public keys from {url!r:.200}")
        self.keys[name] = key._replace(signers=checked_signers(signers))
        self._note_row(name.encode())

    def _remove(self, name: str, at: ApplyContext) -> None:
        self._known(name)
        del self.keys[name]
        self._note_row(name.encode())
        merged = self._forget_all(name)
        if merged is not None and at.level >= REVOKED_FOR_GOOD_SINCE:
            # If the same key is added again, no revoked token may become valid. One row covers all of them.
            self._put(name, "", merged._replace(until_ns=merged.times_ns[0] + LIFE_S_MAX * SECOND_NS))

    def _revoke(self, name: str, at: ApplyContext, user: str, wall_ns: Sequence[int] = ()) -> None:
        """Revokes the tokens that the key ``name`` has signed for ``user``, and deletes that user's login. An empty
        ``user`` stands for all users.
        """
        made = Revocation((at.timestamp,), at.timestamp + self._known(name).life_s * SECOND_NS)
        wall_ns = _wall_times(wall_ns, at)
        if len(self.revocations) >= REVOKED_MAX:  # drop all expired ones: a restart may change their order
            self._forget_ended(min(wall_ns), at.level)
        is_for_all = user == "" and at.level >= REVOKED_TOGETHER_SINCE
        if is_for_all:  # a revocation for all users subsumes those for single users
            before = self._forget_all(name)
        else:
            before = self.revocations.get((name, user))
        if len(self.revocations) >= REVOKED_MAX and not is_for_all:  # a log has few keys
            raise BadRequest(f"the log has {REVOKED_MAX} revocations already: revoke all tokens of the key")
        if at.level >= WALL_TIME_SINCE:
            made = made._replace(entry=at.entry).with_times((at.timestamp, *wall_ns)).joined(before)
        if at.level >= REVOKED_AGAIN_SINCE:
            made = made.keeping(wall_ns)
        if user != "":
            user = _check_applied_name("user", user, user_bytes_max(at.level))
        self._put(name, user, made)
        for login_name in self.logins_of(name, user):
            self._put_login(login_name, None)

    def logins_of(self, key: str, user: str = "") -> list[str]:
        """The names of the logins that a revocation for ``user`` of ``key`` deletes."""
        names = self.logins.irange(user, user) if user else self.logins
        return [name for name in names if self.logins[name].key == key]

    def _set_logins(self, name: str, at: ApplyContext, hashes: Mapping[str, bytes], *_: object) -> None:
        if at.level < LOGINS_SINCE:
            raise _needs_higher_level("logins")
        self._known(name)
        for user, stored in hashes.items():
            _check_applied_name("user", user, USER_BYTES_MAX)
            if type(stored) is not bytes or len(stored) > _HASH_BYTES_MAX:
                raise TypeError("the hash of a password is invalid")
        if len(self.logins) + sum(user not in self.logins for user in hashes) > LOGINS_MAX:
            raise BadRequest(f"the log can have {LOGINS_MAX} logins: remove some, or let devices share one")
        for user, stored in hashes.items():
            self._put_login(user, Login(name, stored))

    def _remove_login(self, name: str, at: ApplyContext, user: str, *_: object) -> None:
        if at.level < LOGINS_SINCE:
            raise _needs_higher_level("logins")
        self._put_login(_check_applied_name("user", user, USER_BYTES_MAX), None)

    def _put_login(self, name: str, login: Login | None) -> None:
        before = self.logins.get(name)
        if before != login:
            _put_or_drop(self.logins, name, login)
            self._note_row((LOGIN_ROW + name).encode())
            if before is not None:
                self.recent.note((before.key, name))

    def _forget_ended(self, now_ns: int, level: int) -> None:
        """Drops the revocations whose tokens have all expired."""
        early_ns: dict[tuple[str, str], int] = {}  # the latest iat of tokens that were admitted before it
        for admission in self.admissions.values():
            for target in ((admission.key, admission.user), (admission.key, "")):
                early_ns[target] = max(early_ns.get(target, 0), admission.issued_at * SECOND_NS)
        for target, revocation in list(self.revocations.items()):
            ends_ns, key = revocation.until_ns, self.keys.get(target[0])
            if key is not None and level >= REVOKED_FOR_GOOD_SINCE:
                ends_ns = max(revocation.times_ns[0], early_ns.get(target, 0)) + key.life_s * SECOND_NS
            if ends_ns < now_ns:
                self._forget(*target)

    def _put(self, name: str, user: str, revocation: Revocation) -> None:
        self.revocations[name, user] = revocation
        self.latest_ns = max(self.latest_ns, revocation.times_ns[0])
        self._note_row(row_key(name, user))

    def _forget(self, name: str, user: str) -> Revocation:
        self._note_row(row_key(name, user))
        return self.revocations.pop((name, user))

    def _forget_all(self, name: str) -> Revocation | None:
        """Drops the revocations of a key. Returns one that subsumes them, if there were any."""
        gone = [self._forget(*target) for target in list(self.revocations) if target[0] == name]
        if not gone:
            return None
        # All at once, because the order of the table differs between nodes.
        floor = max(revocation.times_ns[-1] for revocation in gone)
        times_ns = (time_ns for revocation in gone for time_ns in revocation.times_ns if time_ns >= floor)
        return Revocation((), entry=max(revocation.entry for revocation in gone)).with_times(times_ns)

    def keep_up(self, body: bytes, at: ApplyContext) -> None:
        """Applies the leader's command that records admitted tokens, and corrects the times of revocations
        (`encode_upkeep`).
        """
        try:
            admitted, corrected = codec.unpack(body)
            admissions, corrections = list(map(Admission.of, admitted)), list(map(Correction.of, corrected))
        except (ProtocolError, ValueError, TypeError) as error:
            raise BadRequest(f"malformed revocation command: {error}") from error
        for admission in admissions:
            self._admit(admission)
        for correction in corrections:
            self._correct(correction)

    def _admit(self, admission: Admission) -> None:
        if self.has_admission(admission):
            return
        self.admissions[admission.fingerprint] = admission
        self._note_row(admission_key(admission.fingerprint))
        if self.voids(admission):
            self.recent.note((admission.key, admission.user))
        if len(self.admissions) > ADMISSIONS_MAX:
            by_age = sorted(self.admissions.values(), key=lambda known: (known.issued_at, known.fingerprint))
            for old in by_age[: len(by_age) // 10 + 1]:
                self._drop(old)

    def _drop(self, admission: Admission) -> None:
        """Drops the record of an admitted token. A voided token stays void, because the revocation's time is raised to
        its ``iat``.
        """
        del self.admissions[admission.fingerprint]
        self._note_row(admission_key(admission.fingerprint))
        for user in (admission.user, ""):
            revocation = self.revocations.get((admission.key, user))
            if revocation is not None and revocation.entry > admission.entry:
                issued_ns = admission.issued_at * SECOND_NS
                self._put(
                    admission.key,
                    user,
                    revocation.with_times(max(time_ns, issued_ns) for time_ns in revocation.times_ns),
                )
                self.recent.note((admission.key, user))
                return

    def _correct(self, given: Correction) -> None:
        revocation = self.revocations.get((given.key, given.user))
        if revocation is None or (revocation.entry, revocation.times_ns[0]) != (given.entry, given.latest_ns):
            return
        if given.is_final and given.time_ns not in revocation.times_ns:
            return
        times_ns: tuple[int, ...] = (given.time_ns,)
        if not given.is_final:
            times_ns = (given.time_ns, *revocation.times_ns)
        self._put(given.key, given.user, revocation.with_times(times_ns))
        self.recent.note((given.key, given.user))

    def _known(self, name: str) -> Key:
        if name not in self.keys:
            raise BadRequest(f"the log has no key {name!r}; known keys: {', '.join(sorted(self.keys)[:9]) or 'none'}")
        return self.keys[name]

    def _note_row(self, target: bytes) -> None:
        self._changed.add(target)
        self.recent_rows.note(target.decode())

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        """Returns the rows that have changed since the last call, and forgets the changes (`Part`).

        A row key is the key's name, followed by the user for a revocation. For an admission, the name is empty and the
        fingerprint stands in for the user. A login's is `LOGIN_ROW` and its name.
        """
        rows = {target: self.row(target) for target in sorted(self._changed)}
        self._changed.clear()
        return rows

    def row_keys(self) -> list[str]:
        admissions = [admission_key(fingerprint).decode() for fingerprint in self.admissions]
        return [*self.keys, *map(_REVOKED.join, self.revocations), *admissions, *map(LOGIN_ROW.__add__, self.logins)]

    def has_same_rows(self, other: Access) -> bool:
        return all(
            getattr(self, table) == getattr(other, table) for table in ("keys", "revocations", "admissions", "logins")
        )

    def row(self, target: bytes, level: int | None = None) -> bytes | None:
        """Encodes the key, login, admission or revocation with the row key ``target``, or returns None if there is
        none. With ``level``, a key lacks the fields of later feature levels, which would make its reader fail.
        """
        name, is_revocation, user = target.decode().partition(_REVOKED)
        if not is_revocation:
            if name not in self.keys:
                return None
            return codec.pack(self.keys[name].as_dict(level))
        if user.startswith(_REVOKED):
            login = self.logins.get(user[1:])
            if login is None:
                return None
            return codec.pack(list(login))
        if not name:
            admission = self.admissions.get(bytes.fromhex(user))
            if admission is None:
                return None
            return codec.pack(list(admission))
        if (name, user) not in self.revocations:
            return None
        return codec.pack(self.revocations[name, user].as_row())

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        for target, row in rows.items():
            self._set_row(target, row)
        self.latest_ns = max((revocation.times_ns[0] for revocation in self.revocations.values()), default=0)

    def put_row(self, target: bytes, row: bytes | None) -> None:
        """Changes a copy of the part as a feed says, and tells its observers. Such a copy is never checkpointed."""
        self.recent_rows.note(target.decode())
        concerned = self._set_row(target, row)
        if concerned is not None:
            self.recent.note(concerned)

    def _set_row(self, target: bytes, row: bytes | None) -> tuple[str, str] | None:
        """Stores or deletes what ``row`` encodes, and returns the key and user whose rights that may change."""
        name, is_revocation, user = target.decode().partition(_REVOKED)
        if not is_revocation:
            key = None if row is None else Key.of(codec.unpack(row))
            _put_or_drop(self.keys, name, key)
        elif name:
            revocation = None if row is None else Revocation.of_row(codec.unpack(row))
            _put_or_drop(self.revocations, (name, user), revocation)
        elif user.startswith(_REVOKED):
            before = self.logins.get(user[1:])
            login = None if row is None else Login(*codec.unpack(row))
            _put_or_drop(self.logins, user[1:], login)
            if before is None:
                return None
            return before.key, user[1:]
        else:
            admission = None if row is None else Admission(*codec.unpack(row))
            _put_or_drop(self.admissions, bytes.fromhex(user), admission)
            if admission is None:
                return None
            return admission.key, admission.user
        return name, user


def _put_or_drop(table: dict[Any, Any], key: object, value: object) -> None:
    if value is None:
        table.pop(key, None)
    else:
        table[key] = value


def _wall_times(given: Sequence[int], at: ApplyContext) -> Sequence[int]:
    """The wall times that a command carries, or else the time of the log."""
    if not given:
        return (at.timestamp,)
    if at.level < WALL_TIME_SINCE or not all(type(time_ns) is int and 0 <= time_ns < 1 << 63 for time_ns in given):
        raise TypeError("its timestamps are invalid")
    return given


def row_key(name: str, user: str) -> bytes:
    return f"{name}{_REVOKED}{user}".encode()


def admission_key(fingerprint: bytes) -> bytes:
    return row_key("", fingerprint.hex())


_CHANGES: Mapping[str, Callable[..., None]] = {
    "set": Access._set,
    "rotate": Access._rotate,
    "remove": Access._remove,
    "revoke": Access._revoke,
    "login_set": Access._set_logins,
    "login_remove": Access._remove_login,
}


def encode_access(verb: str, key: str, *values: object) -> bytes:
    """The body of a command for one key: ``set`` with the values of a `Key`, ``remove``, or ``revoke`` with a user.
    ``rotate`` has a JWKS URL and its signers, ``login_set`` hashes by name, and ``login_remove`` a name.

    From level 9 on, ``set`` and ``revoke`` end with a list of wall times (ns): the present, and alternatives."""
    assert verb in _CHANGES
    return codec.pack([verb, key, *values])


def encode_upkeep(admissions: Sequence[Admission], corrections: Sequence[Correction]) -> bytes:
    """The body of a command that records admitted tokens, and corrects the times of revocations."""
    return codec.pack([list(map(list, admissions)), list(map(list, corrections))])


def _needs_higher_level(feature: str) -> BadRequest:
    cure = "upgrade them first, and remove any feature_level_max"
    return BadRequest(f"nodes of an older version do not support {feature}: {cure}")
