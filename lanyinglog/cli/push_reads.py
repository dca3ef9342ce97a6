"""Lets the commands for notifications and users read what earlier commands have written."""

from __future__ import annotations

from typing import TYPE_CHECKING

from lanyinglog.push.names import SETUP_TABLE

if TYPE_CHECKING:
    from lanyinglog.client.blocking import Client as Client


def catch_up(client: Client) -> None:
    """Makes the next reads include all earlier commands' writes, of which a new client knows nothing."""
    client.table(SETUP_TABLE).page(limit=1, linearizable=True)
