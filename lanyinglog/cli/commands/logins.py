"""The ``login`` commands: user names and passwords for MQTT clients."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli.connect import Client, Connect, with_client, with_connect
from lanyinglog.cli.options import Command, command_here
from lanyinglog.cli.terminal import output
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.format.logins import COSTS, PASSWORD_BYTES_MAX, encode_password, parse_password_file
from lanyinglog.format.rooms import check_user
from lanyinglog.format.topics import topic_token
from lanyinglog.machine.tokens.key import USER
from lanyinglog.mqtt.protocol.names import mqtt_topic
from lanyinglog.text.text_files import decode, read_text

_FILE_BYTES_MAX = 64 << 20
_NAME = click.argument("name", metavar="NAME")
_KEY = click.option("--key", required=True, metavar="KEY", help="The signing key whose permissions apply.")


@click.group()
def login() -> None:
    """Manage the user names and passwords of MQTT clients. A login has the permissions of a signing key."""


@login.command(cls=Command)
@_NAME
@_KEY
@click.option("--prompt", is_flag=True, help="Ask for the password.")
@click.option("--password-stdin", is_flag=True, help="Read the password from standard input.")
@click.option(
    "--cost",
    type=click.Choice(COSTS),
    help="Hashing cost for a password that you give. A higher cost is slower.  [high]",
)
@click.option("--replace", is_flag=True, help="Change the password or signing key of an existing login.")
@with_connect()
def add(
    name: str, key: str, prompt: bool, password_stdin: bool, cost: Any, replace: bool, connect: Connect, form: str
) -> None:
    """Create a login. Unless you give a password, one is generated and printed once.

    In the permissions of KEY, {sub} stands for NAME.
    """
    check_user(name)
    password = _given_password(prompt, password_stdin)
    with connect() as client:
        rights = _known_key(client, key)
        if not replace and client.ask("logins", name=name)["rows"]:
            raise ConfigError(
                f"the login {name!r} already exists: to change its password or signing key, add --replace"
            )
        row = client.ask("login_set", name=name, key=key, password=password, cost=cost)
    if not output.is_table(form):
        output.print_json(row)
        return
    if password is None:
        output.echo(row["password"])
        output.note(f"this is the password of {name!r}. It is not shown again.")
    _explain_topics(name, rights)


def _given_password(prompt: bool, from_stdin: bool) -> str | None:
    if prompt and from_stdin:
        raise ConfigError("give either --prompt or --password-stdin")
    if prompt:
        password: str = click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True)
    elif from_stdin:
        try:
            password = decode(sys.stdin.buffer.read(8 * PASSWORD_BYTES_MAX)).removesuffix("\n").removesuffix("\r")
        except ValueError as error:
            raise ConfigError(f"cannot read the password: {error}") from None
    else:
        return None
    encode_password(password)
    return password


def _known_key(client: Client, key: str) -> dict[str, Any]:
    keys: dict[str, dict[str, Any]] = {row["key"]: row for row in client.ask("keys")["rows"]}
    if key not in keys:
        create = command_here("key add", key, options=("--publish", "tele.{sub}.>", "--subscribe", "cmnd.{sub}.>"))
        raise ConfigError(f"the log has no key {key!r}. Create it with the devices' rights, such as: {create}")
    return keys[key]


def _explain_topics(name: str, key: dict[str, Any]) -> None:
    """Prints the login's rights as its device has to spell them."""
    for kind in ("publish", "subscribe"):
        filters = ", ".join(_mqtt_filter(pattern.replace(USER, topic_token(name))) for pattern in key[kind])
        output.note(f"{name!r} may {kind} to: {filters or 'nothing'}")


def _mqtt_filter(pattern: str) -> str:
    return "/".join({"*": "+", ">": "#"}.get(token) or mqtt_topic(token) or "" for token in pattern.split("."))


@login.command(name="import", cls=Command)
@click.argument("file", type=click.Path(path_type=Path), metavar="FILE")
@_KEY
@click.option("--plain", is_flag=True, help="The file has passwords in place of hashes.")
@click.option("--cost", type=click.Choice(COSTS), help="Cost of the stored hashes. A higher cost is slower.  [low]")
@with_connect()
def import_logins(file: Path, key: str, plain: bool, cost: Any, connect: Connect, form: str) -> None:
    """Import Mosquitto's password file. Its passwords keep working, and replace those of logins with the same names."""
    text = read_text(file, _FILE_BYTES_MAX)
    try:
        names = parse_password_file(text, plain=plain)
    except BadRequest as error:
        raise ConfigError(f"cannot import {file}: {error.message}") from None
    with connect() as client:
        rights = _known_key(client, key)
        done = client.logins.import_mosquitto(text, key=key, plain=plain, cost=cost)
    summary = f"logins imported for the key {key}: {done.imported:,}; existing ones among them: {done.replaced:,}"
    output.print_result({"key": key, **done._asdict()}, summary, form=form)
    escaped = [name for name in names if topic_token(name) != name]
    if escaped and any(USER in right for right in (*rights["publish"], *rights["subscribe"])):
        example = f"{escaped[0]!r} is {topic_token(escaped[0])}"
        output.warn(f"{USER} escapes {len(escaped):,} of the names in topics: {example}. See login list", form=form)


@login.command(name="list", cls=Command)
@click.option("--key", metavar="KEY", help="Only the logins of this signing key.")
@with_client()
def list_logins(key: str | None, client: Client, form: str) -> None:
    """List the logins. IN_TOPICS is what {sub} stands for."""
    rows = [listed._asdict() for listed in client.logins.list(key=key)]
    output.print_rows(rows, ("name", "key", "in_topics", "cost", "imported"), form=form, empty="no logins yet")
    if missing := {row["key"] for row in rows} - {row["key"] for row in client.ask("keys")["rows"]}:
        output.warn(f"the logins of removed signing keys are refused: {', '.join(sorted(missing))}", form=form)


@login.command(cls=Command)
@_NAME
@with_client()
def remove(name: str, client: Client, form: str) -> None:
    """Remove a login, and disconnect its clients."""
    if not client.logins.remove(name):
        raise BadRequest(f"there is no login {name!r}: see {command_here('login list')}")
    output.print_result({"name": name}, f"removed the login {name!r}", form=form)
