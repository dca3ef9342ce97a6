"""Escapes untrusted text for terminals, log lines and shell commands that are printed to be copied.

Publishers and workers choose names, reasons and payloads. An administrator reads them, and copies commands that contain
them. Every printed command is built by `command`. The dashboard applies the same rules in ``web/dashboard``, and a test
compares the two.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from itertools import groupby
from pathlib import PurePath

from lanyinglog.platforms import IS_POSIX

# zsh expands a word that begins with =, and old versions of fish one that begins with %.
_PLAIN = re.compile(r"[A-Za-z0-9_./:@+,-][A-Za-z0-9_./:@+,%=-]*")
_NOT_ASCII = re.compile(r"[^\n -~]")


def visible(text: str, *, keep: str = "") -> str:
    """``text`` with escapes for what can't be printed, except the characters in ``keep``. Control characters would let
    its author write over the screen, and bidirectional controls would reorder what follows."""
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() or character in keep else character.encode("unicode_escape").decode()
        for character in text
    )


def visible_json(line: str) -> str:
    """The same JSON value as ``line``, with escapes for what can't be printed. JSON demands them only below U+0020."""
    return _NOT_ASCII.sub(lambda found: found[0] if found[0].isprintable() else json.dumps(found[0])[1:-1], line)


def command(verb: str, *arguments: object, options: Iterable[object] = ()) -> str:
    """Formats ``lanyinglog COMMAND OPTIONS ARGUMENTS`` for a shell. The command's name is trusted and not quoted.

    Quoting protects a value from the shell but not from our own parser, so ``--`` precedes the arguments if one of them
    looks like an option.
    """
    values = [str(argument) for argument in arguments]
    end_of_options = ["--"] if any(value.startswith("-") for value in values) else []
    return " ".join(["lanyinglog", verb, *map(shell_word, [*options, *end_of_options, *values])])


def shell_word(value: object) -> str:
    """``value`` as one word of a shell, in printable characters only. Others become ``$'\\x1b'``, as ``ls`` has it."""
    text = value.as_posix() if isinstance(value, PurePath) else str(value)
    if _PLAIN.fullmatch(text):
        return text
    if not IS_POSIX:  # cmd knows only double quotes, and no escape within those suits both it and PowerShell
        return '"' + re.sub(r'["“”„%!$`]|\\$', "?", visible(text)) + '"'
    return "".join(_quoted(kind, "".join(run)) for kind, run in groupby(text, _kind)) or "''"


def _kind(character: str) -> str:
    if character in "'\\":  # fish reads \' within single quotes as a quote, so backslashes stand outside of them too
        return "escaped"
    return "quoted" if character.isprintable() else "bytes"


def _quoted(kind: str, text: str) -> str:
    if kind == "quoted":
        return f"'{text}'"
    if kind == "escaped":
        return "".join(f"\\{character}" for character in text)
    return "$'" + "".join(f"\\x{byte:02x}" for byte in text.encode(errors="surrogateescape")) + "'"
