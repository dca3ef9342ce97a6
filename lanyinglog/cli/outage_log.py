"""Logs one line when a long-running command has lost its cluster, and one when it is back."""

from __future__ import annotations

import logging
import time

from lanyinglog.client.network.client_state import ClientState


class OutageLog:
    """Logs a warning when a client loses its cluster, and another when it is connected again. `note` is the
    ``on_state`` of the command's client.
    """

    def __init__(self) -> None:
        self._was_connected = False
        self._lost_at: float | None = None

    def note(self, state: ClientState) -> None:
        logger = logging.getLogger("lanyinglog")
        if state.name == "connected":
            if self._lost_at is not None:
                logger.warning("connected to the cluster again after %.1f s", time.monotonic() - self._lost_at)
            self._was_connected = True
            self._lost_at = None
        elif state.name in ("reconnecting", "unauthorized") and self._was_connected and self._lost_at is None:
            self._lost_at = time.monotonic()
            logger.warning("lost the cluster; still retrying: %s", state.cause)
