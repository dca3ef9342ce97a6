"""Loads the settings of a node, an edge or a pusher, each of which has its own `Parsers`.

Flags override the environment (`variable`), which overrides the TOML file. All three use the same keys. Every problem
raises a `ConfigError` that names the source and the key. An unknown key is an error, because it is probably a typo of a
setting that the user expects to take effect.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from lanyinglog.errors import ConfigError
from lanyinglog.net.tls.context import TlsFiles
from lanyinglog.text.text_files import read_text

ENVIRONMENT_PREFIX = "LANYINGLOG_"
TLS_KEYS = ("tls_cert", "tls_key", "tls_ca")

Parsers = Mapping[str, "Callable[[str, Any], Any] | Parsers"]
"""For each key, a function from `parsers`. For a table of the file, the parsers of its keys."""


def variable(key: str) -> str:
    """The environment variable that sets ``key``.

    The TLS files have their own variables, because ``LANYINGLOG_TLS_CERT`` is the CLI's client certificate. If a node
    took that from the same shell, other nodes would reject it.
    """
    return f"{ENVIRONMENT_PREFIX}{'NODE_' if key in TLS_KEYS else ''}{key.upper()}"


def gather(
    parsers: Parsers, file: Path | None, environ: Mapping[str, str], flags: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, str]]:
    """The parsed value and the source of each setting that is given. A flag that is None is not given.

    A table is one setting, which only the file can give. But the keys of ``[limits]`` are settings of their own.
    """
    found = {} if file is None else settings_in(file, parsers)
    found |= found.pop("limits", {})
    sources = dict.fromkeys(found, str(file))
    known: Parsers = {key: parser for key, parser in parsers.items() if callable(parser)}
    if isinstance(limits := parsers.get("limits"), Mapping):
        known = {**known, **limits}
    given = [(variable(key), key, environ.get(variable(key))) for key in known]
    given += [("flags", key, value) for key, value in flags.items()]
    for source, key, value in given:
        if value is not None:
            sources[key], found[key] = source, parse_setting(source, key, value, known)
    return found, sources


def settings_in(file: Path, parsers: Parsers) -> dict[str, Any]:
    """The parsed settings in ``file``. Relative paths begin at its directory."""
    return {key: parse_setting(str(file), key, value, parsers, file.parent) for key, value in read_toml(file).items()}


def parse_setting(source: str, key: str, value: Any, known: Parsers, directory: Path = Path()) -> Any:
    if key not in known:
        near = difflib.get_close_matches(key, known, 1, cutoff=0.75)
        advice = f"did you mean {near[0]}?" if near else f"known keys: {', '.join(known)}"
        raise ConfigError(f"{source}: unknown key {key!r}; {advice}")
    parser = known[key]
    if not callable(parser):
        if not isinstance(value, dict):
            raise ConfigError(f"{source}: {key} must be a table")
        return {
            inner: parse_setting(source, inner, inner_value, parser, directory) for inner, inner_value in value.items()
        }
    try:
        parsed = parser(key, value)
    except ConfigError as error:
        raise ConfigError(f"{source}: {error.message}") from None
    return directory / parsed if isinstance(parsed, Path) else parsed


def tls_files(paths: Sequence[Path | None], *, names: Sequence[str]) -> TlsFiles | None:
    """Certificate, key and authority, or None if none of them is given. If only some are, `ConfigError` uses ``names``
    to say what is missing."""
    missing = [name for name, path in zip(names, paths, strict=True) if path is None]
    if missing and len(missing) < len(names):
        raise ConfigError(f"{' and '.join(missing)} not set: TLS needs a certificate, its key, and a CA certificate")
    cert, key, ca = paths
    return None if cert is None or key is None or ca is None else TlsFiles(cert, key, ca)


def set_by_variables(sources: Mapping[str, str]) -> str:
    """Names the variables that gave settings, for the end of an error. People forget what they have exported."""
    names = [source for source in sources.values() if source.startswith(ENVIRONMENT_PREFIX)]
    return f" (the environment has {', '.join(names)})" if names else ""


def read_toml(file: Path) -> dict[str, Any]:
    """The document in a settings file. `ConfigError` names the cause."""
    import tomllib  # most commands start faster without it

    try:
        return tomllib.loads(text := read_text(file))
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{file} is not valid TOML: {error}{_toml_hint(text, str(error))}") from error
    except RecursionError:
        raise ConfigError(f"{file} is not valid TOML: its arrays or tables are nested too deeply") from None
    except ValueError:
        raise ConfigError(f"{file} is not valid TOML: a number has too many digits") from None


def _toml_hint(text: str, complaint: str) -> str:
    """The usual causes that the parser does not name, for the line that it complains of."""
    position = re.search(r"at line (\d+)", complaint)
    line = text.split("\n")[int(position[1]) - 1 if position else -1].partition("#")[0]
    if re.search("[\u2018\u2019\u201c\u201d\u201e]", line):
        return '; that line has typographic quotes: replace them with "'
    if line.startswith("```"):
        return "; that line is a Markdown code fence: remove it, and the one at the end"
    hidden = next((character for character in line if not character.isprintable() and character != "\t"), None)
    return "" if hidden is None else f"; that line has the invisible character U+{ord(hidden):04X}"
