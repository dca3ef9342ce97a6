"""Mosquitto's password file, and the hashes that are stored for it."""

from __future__ import annotations

import pytest
from support.format.password_hashes import ARGON2, PBKDF2, SHA512

from lanyinglog.access.passwords import PasswordHash, new_password
from lanyinglog.errors import BadRequest
from lanyinglog.format.logins import MosquittoHash, encode_password, is_token, parse_password_file


@pytest.mark.parametrize(
    ("text", "password"), [(SHA512, "secret"), (PBKDF2, "secret"), (ARGON2, "pässword")], ids="67a"
)
def test_an_imported_hash_accepts_only_its_password_and_is_not_stored(text, password):
    inner = MosquittoHash.parse(text)
    stored = PasswordHash.around(inner, "low").encode()
    assert PasswordHash.decode(stored).matches(password.encode())
    assert not any(map(PasswordHash.decode(stored).matches, (b"Secret", b"", inner.digest)))
    assert inner.digest[:8] not in stored
    assert PasswordHash.around(inner, "low").encode() == stored


def test_a_file_may_have_comments_blanks_and_the_line_ends_of_windows():
    text = f"\ufeff# plugs\r\n\r\nplug 1.a@b : {PBKDF2} \r\nold:{SHA512}\r\nold:{SHA512}"
    assert parse_password_file(text) == {"plug 1.a@b": PBKDF2, "old": SHA512}
    assert parse_password_file("a:x:y z\nb:$ecret\n", plain=True) == {"a": "x:y z", "b": "$ecret"}


@pytest.mark.parametrize(
    ("line", "plain", "problem"),
    [
        ("b:hunter2", False, "add --plain"),
        (f"b:{PBKDF2}", True, "this is a hash"),
        (f"b:{PBKDF2[:-9]}", False, "cut off"),
        ("b:$2y$05$" + "x" * 53, False, "unknown kind"),
        ("b:" + PBKDF2.replace("$101$", "$999999999$"), False, "iterations"),
        ("b:" + ARGON2.replace("m=64", "m=9000000"), False, "Argon2 is supported up to"),
        ("b;hunter2", False, "no colon"),
        (f"a:{PBKDF2}", False, "another password in line 1"),
        (f":{PBKDF2}", False, "user"),
        ("b:", True, "1 to 1024 bytes"),
    ],
    ids=range(10),
)
def test_a_bad_line_is_named_and_not_quoted(line, plain, problem):
    with pytest.raises(BadRequest, match=f"line 2: .*{problem}") as raised:
        parse_password_file(f"a:{'x' if plain else SHA512}\n{line}\n", plain=plain)
    assert "hunter2" not in raised.value.message


def test_a_token_is_no_password_even_if_a_device_has_cut_it_off():
    token = "eyJhbGciOiJFUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJ3ZWIifQ." + "x" * 86
    assert all(map(is_token, (token.encode(), token[:30].encode(), f"Bearer {token}".encode(), token.encode("utf-16"))))
    assert not any(map(is_token, (b"DVES_PASS", b"a.b.c", new_password().encode())))
    with pytest.raises(BadRequest, match="looks like a token"):
        encode_password(token)
