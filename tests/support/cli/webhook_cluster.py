"""A cluster on which to run the commands for webhooks."""

from __future__ import annotations

import time

from support.cli_process import run
from support.webhook_receiver import WAIT_S


def cli(cluster, *words):
    return run(*words, "--dir", str(cluster.directory))


def eventually(function):
    deadline = time.monotonic() + WAIT_S
    while not (result := function()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return result
