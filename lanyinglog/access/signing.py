"""`sign_token`, with which an application's backend signs its users in (docs/tokens.md)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from pathlib import Path

from lanyinglog.access.tokens import sign
from lanyinglog.errors import BadRequest
from lanyinglog.format.rooms import check_user
from lanyinglog.format.tables import check_right
from lanyinglog.format.topics import check_filter
from lanyinglog.text.text_files import read_pem
from lanyinglog.text.values import whole_seconds


def sign_token(
    private_key: Path | str,
    user: str,
    *,
    key: str,
    cluster: str,
    life: int | timedelta = 3600,
    publish: Sequence[str] | None = None,
    subscribe: Sequence[str] | None = None,
    groups: Sequence[str] | None = None,
    table_read: Sequence[str] | None = None,
    table_write: Sequence[str] | None = None,
    delete: Sequence[str] | None = None,
    push: bool = True,
) -> str:
    """Returns a token for ``user``. It asks no node, so it needs no rights.

    - ``private_key``: the `Path` of the file that ``lanyinglog key add`` has written, or the text in it
    - ``key``: the name of that key
    - ``cluster``: the name of the cluster, from `Client.cluster_name`
    - ``life``: seconds until the token expires; nodes refuse more than the key allows
    - ``publish``, ``subscribe``, ``groups``, ``table_read``, ``table_write``: lists that narrow the key's rights
    - ``delete``: the same for deleting messages; a token that narrows anything else may delete nothing without it
    - ``push``: False gives up the key's ``--push``

    Raises `ConfigError` for an unusable file, and `BadRequest` or `BadTopic` for other invalid arguments.
    """
    check_user(user)
    for argument, name in (("key", key), ("cluster", cluster)):
        if not isinstance(name, str) or not name:
            raise BadRequest(f"{argument} must be the name of the {argument}, not {name!r:.99}")
    life_s = whole_seconds(life)
    if type(life_s) is not int or life_s < 1:
        raise BadRequest(f"life must be a positive whole number of seconds, not {life!r:.99}")
    return sign(
        _pem_of(private_key),
        key=key,
        cluster=cluster,
        user=user,
        life_s=life_s,
        push=push,
        publish=_checked(publish, check_filter),
        subscribe=_checked(subscribe, check_filter),
        groups=_checked(groups, check_filter),
        delete=_checked(delete, check_filter),
        table_read=_checked(table_read, check_right),
        table_write=_checked(table_write, check_right),
    )


def _pem_of(private_key: Path | str) -> str:
    if isinstance(private_key, Path):
        return read_pem(private_key, "PRIVATE KEY")
    if not isinstance(private_key, str) or "-----BEGIN" not in private_key:
        # The value stays out of the message, because it may be a secret.
        raise BadRequest("private_key must be text in PEM, or a file such as Path('web.pem')")
    return private_key


def _checked(rights: Sequence[str] | None, check: Callable[[str], object]) -> list[str] | None:
    if rights is None:
        return None
    if isinstance(rights, str):  # or each character would be a filter, and a final > would allow everything
        rights = [rights]
    listed = list(rights)
    for right in listed:
        check(right)
    return listed
