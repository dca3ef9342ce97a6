"""The rules for the passwords of MQTT logins, and Mosquitto's password file. No error quotes a password or a hash."""

from __future__ import annotations

import base64
import re
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.rooms import check_user

LOGINS_MAX = 100_000
LOGINS_AT_ONCE_MAX = 40
"""In one operation, whose arguments must fit into 64 KiB."""
PASSWORD_BYTES_MAX = 1_024
COSTS = ("low", "high")
"""How slow the hash of a password is. See `access.passwords`."""
_TOKEN_START = re.compile(rb"eyJ[\w-]{16}")
_PBKDF2_ROUNDS_MAX = 1_000_000
_ARGON2_KIB_MAX, _ARGON2_WORK_MAX = 256 << 10, 512 << 10
_SALT_AND_DIGEST = r"\$(?P<salt>[A-Za-z0-9+/]{11,86})=?=?\$(?P<digest>[A-Za-z0-9+/]{%s})=?=?"
_FORMS = {
    "sha512": re.compile(r"\$6" + _SALT_AND_DIGEST % "86"),
    "pbkdf2": re.compile(r"\$7\$([0-9]{1,9})" + _SALT_AND_DIGEST % "86"),
    "argon2id": re.compile(
        r"\$argon2id\$v=19\$m=([0-9]{1,9}),t=([0-9]{1,9}),p=([0-9]{1,2})" + _SALT_AND_DIGEST % "22,86"
    ),
}
_LIKE_A_HASH = re.compile(r"\$\w{1,13}\$.{20}")


def is_token(password: bytes) -> bool:
    """Whether a client means ``password`` as a token, even as one that is cut off, quoted or in another encoding."""
    is_long = len(password) > PASSWORD_BYTES_MAX or (len(password) > 150 and password.count(b".") >= 2)
    return is_long or _TOKEN_START.search(password) is not None


def encode_password(password: str) -> bytes:
    """Returns ``password`` as the bytes that a device sends. Raises `BadRequest` unless a login can have them."""
    try:
        encoded = password.encode()
    except UnicodeEncodeError:
        raise BadRequest("the password is not valid UTF-8") from None
    if not 1 <= len(encoded) <= PASSWORD_BYTES_MAX:
        raise BadRequest(f"a password has 1 to {PASSWORD_BYTES_MAX} bytes, not {len(encoded)}")
    if found := re.search("[\x00-\x1f\x7f\ufeff]", password):
        raise BadRequest(f"the password has the invisible character U+{ord(found[0]):04X}: remove it")
    if is_token(encoded):
        raise BadRequest("the password looks like a token, and nodes would check it as one: choose another")
    return encoded


class MosquittoHash(NamedTuple):
    """A password's hash from Mosquitto's password file. ``costs`` are the rounds of ``pbkdf2``, or the KiB, rounds and
    lanes of ``argon2id``. ``sha512`` has none.
    """

    algorithm: str
    costs: tuple[int, ...]
    salt: bytes
    digest: bytes

    @classmethod
    def parse(cls, text: str) -> MosquittoHash:
        """Parses a hash as ``mosquitto_passwd`` writes it. Raises `BadRequest`."""
        for algorithm, form in _FORMS.items():
            if (found := form.fullmatch(text)) and 1 not in (len(found["salt"]) % 4, len(found["digest"]) % 4):
                *costs, salt, digest = found.groups()
                parsed = cls(algorithm, tuple(map(int, costs)), *(base64.b64decode(f"{x}==") for x in (salt, digest)))
                parsed._check_costs()
                return parsed
        if text.startswith(("$6$", "$7$", "$argon2id$")):
            raise BadRequest("the hash is cut off, is followed by other text, or is not from mosquitto_passwd")
        if _LIKE_A_HASH.match(text):
            raise BadRequest("the hash is of an unknown kind: those of Mosquitto begin with $6$, $7$ or $argon2id$")
        raise BadRequest("this is no hash of Mosquitto's: if the file has passwords in plain text, add --plain")

    def _check_costs(self) -> None:
        if self.algorithm == "pbkdf2" and not 1 <= self.costs[0] <= _PBKDF2_ROUNDS_MAX:
            raise BadRequest(f"the hash has {self.costs[0]} iterations, and 1 to {_PBKDF2_ROUNDS_MAX} are supported")
        if self.algorithm == "argon2id":
            kib, rounds, lanes = self.costs
            if not (8 <= 8 * lanes <= kib <= _ARGON2_KIB_MAX and 1 <= kib * rounds <= _ARGON2_WORK_MAX):
                raise BadRequest(f"Argon2 is supported up to m={_ARGON2_KIB_MAX}, and m times t {_ARGON2_WORK_MAX}")


def parse_password_file(text: str, *, plain: bool = False) -> dict[str, str]:
    """The hash of each name in Mosquitto's password file, or with ``plain`` its password.

    As in Mosquitto, a line is ``NAME:HASH`` or a comment, and blanks around both parts are ignored. Mosquitto skips a
    bad line, but here it raises `BadRequest`, because a device would be locked out.
    """
    secrets: dict[str, str] = {}
    lines: dict[str, int] = {}
    for number, line in enumerate(re.split(r"\r\n?|\n", text.removeprefix("\ufeff")), 1):
        if not line.strip() or line.startswith("#"):
            continue
        try:
            name, secret = _parse_line(line, plain)
            if secrets.setdefault(name, secret) != secret:
                raise BadRequest(f"{name!r} has another password in line {lines[name]}: remove one of the two")
        except BadRequest as error:
            raise BadRequest(f"line {number}: {error.message}") from None
        lines.setdefault(name, number)
    if not 1 <= len(secrets) <= LOGINS_MAX:
        raise BadRequest(f"it has {len(secrets):,} logins, and must have 1 to {LOGINS_MAX:,}")
    return secrets


def _parse_line(line: str, plain: bool) -> tuple[str, str]:
    name, colon, secret = (part.strip(" \t") for part in line.partition(":"))
    if not colon:
        raise BadRequest(f"it has no colon: a line is NAME:{'PASSWORD' if plain else 'HASH'}, or begins with #")
    if not plain:
        MosquittoHash.parse(secret)
    elif _LIKE_A_HASH.match(secret):
        raise BadRequest("this is a hash, not a password: import hashes without --plain, from a file of their own")
    else:
        encode_password(secret)
    return check_user(name), secret
