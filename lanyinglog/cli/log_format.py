"""The format of log lines that the environment asks for, in ``pusher`` and ``outbox``."""

from __future__ import annotations

import os

from lanyinglog.cli.terminal.output import warn
from lanyinglog.errors import ConfigError
from lanyinglog.process.parsers import parse_log_format
from lanyinglog.pusher.settings import LOG_FORMAT_VARIABLE


def exported_log_format() -> str | None:
    """Returns the log format that the environment sets, or None. An invalid value gets a warning."""
    text = os.environ.get(LOG_FORMAT_VARIABLE)
    if not text:
        return None
    try:
        return parse_log_format(LOG_FORMAT_VARIABLE, text)
    except ConfigError as error:
        warn(f"{error.message}: it is ignored", form="auto")
        return None
