"""Keeps ``[peers]`` and ``[clients]`` in the settings of a local cluster in step with its members.

A node that loses its directory knows the others only from there. If it knew none, it would begin a new log.
"""

from __future__ import annotations

import re
import stat
import tomllib
from collections.abc import Collection, Mapping

from lanyinglog.cli.local.directory import ClusterDirectory, write_whole
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError
from lanyinglog.text.text_files import read_text


def update_member_lists(cluster: ClusterDirectory) -> None:
    """Rewrites ``[peers]`` and ``[clients]`` in each node's settings, so that they list the members of ``cluster``.
    Addresses, comments and other settings stay. For a file that it can't change, it says what to do.
    """
    peers = {member.node: str(member.peer) for member in cluster.members}
    clients = {member.node: str(member.client) for member in cluster.members}
    for file in (member.config_file.resolve() for member in cluster.members):
        try:
            before, mode = read_text(file), stat.S_IMODE(file.stat().st_mode)
            after = with_members(before, "peers", peers, cluster.departed)
            if "clients" in tomllib.loads(before):
                after = with_members(after, "clients", clients, cluster.departed)
            if after != before:
                write_whole(file, after.replace("\n", "\r\n") if b"\r\n" in file.read_bytes() else after)
                file.chmod(mode)
        except (OSError, ValueError, ConfigError) as error:
            output.note(f"lanyinglog: list {', '.join(peers)} as peers in {file}, which is unchanged: {error}")


def with_members(text: str, table: str, addresses: Mapping[str, str], departed: Collection[str]) -> str:
    """Returns the TOML ``text``, changed so that its ``table`` has all names of ``addresses``, and none of
    ``departed``. Raises `ValueError`.
    """
    settings = tomllib.loads(text)
    section = re.search(rf"(?m)^[ \t]*\[[ \t]*{table}[ \t]*\].*(\n(?![ \t]*\[).*)*", text)
    if section is None or not isinstance(listed := settings.get(table), dict):
        raise ValueError(f"it has no section [{table}]")
    old = section[0].rstrip()
    lines = [line for line in old.splitlines() if line.partition("=")[0].strip(" \t\"'") not in departed]
    lines += [f'{name} = "{address}"' for name, address in addresses.items() if name not in listed]
    changed = text[: section.start()] + "\n".join(lines) + text[section.start() + len(old) :]
    wanted = {name: address for name, address in {**addresses, **listed}.items() if name not in departed}
    if tomllib.loads(changed) != settings | {table: wanted}:
        raise ValueError(f"its section [{table}] does not have one line for each node")
    return changed
