"""Warns if a worker's handler talks to another cluster than the worker, where nobody expects its results."""

from __future__ import annotations

import threading

from lanyinglog.cli.terminal import output
from lanyinglog.client.network.cluster_pin import ClusterPin
from lanyinglog.client.network.node_table import SERVERS_MAX
from lanyinglog.net.address import Address
from lanyinglog.wire.replies import Welcome


class OtherClusterWarning:
    """Compares the welcomes that the process's clients get, in any thread, with the worker's cluster. It warns once."""

    def __init__(self, form: str) -> None:
        self._form = form
        self._lock = threading.Lock()
        self._own: ClusterPin | None = None
        self._unchecked: dict[Address, Welcome] = {}  # a module may connect while it is imported, before the worker
        self._has_warned = False

    def note_own(self, pin: ClusterPin) -> None:
        with self._lock:
            self._own = pin
            self._check()

    def note_welcome(self, address: Address, welcome: Welcome) -> None:
        with self._lock:
            if len(self._unchecked) < SERVERS_MAX:
                self._unchecked[address] = welcome
            self._check()

    def _check(self) -> None:
        while self._own is not None and self._unchecked and not self._has_warned:
            address, welcome = self._unchecked.popitem()
            if self._own.is_unrelated(welcome):
                self._has_warned = True
                output.warn(
                    f"a client of the handler talks to {address}, which is in another cluster ({welcome.cluster}) than"
                    " this worker. If that is a mistake, use current_worker().client (docs/consumer-groups.md)",
                    form=self._form,
                )
