"""A cluster on which to run the commands for webhooks."""

from __future__ import annotations

from support.cli_process import run


def cli(cluster, *words):
    return run(*words, "--dir", str(cluster.directory))
