"""The sending half of one MQTT connection: its subscriptions, and the turns that its logs take. No I/O.

`Outbound` has a `LogScan` for each log that the subscriptions touch, and one `SendWindow` through which they all send.
The host reads pages for each scan, and `Outbound.pump` lets the scans send one message each in turn.

Invariant: the scans stand still while the subscriptions are being changed, so none passes the seq at which a
subscription begins.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Protocol

from lanyinglog.access.rights import Rights
from lanyinglog.format.mqtt_sessions import SessionResult
from lanyinglog.log.subscriber_index import STEP_WORK
from lanyinglog.mqtt.protocol.host import ConnectionHost
from lanyinglog.mqtt.protocol.log_scan import LogScan, ScanContext
from lanyinglog.mqtt.protocol.main_scan import MainScan
from lanyinglog.mqtt.protocol.messages import MessageCache
from lanyinglog.mqtt.protocol.send_window import ClientLimits, OutboundChanges, SendWindow
from lanyinglog.mqtt.protocol.subscriptions import ChangedSubscriptions, SubscriptionSet

SENT_AT_ONCE = 256
"""One `Outbound.pump` deals with at most this many messages, so that other clients get their turn."""
SENT_BYTES_AT_ONCE = 64 << 10
"""It also stops once it has this many bytes of packets."""
SERVED_BYTES_AT_ONCE = 1 << 20
"""The same limit in `MessageCache.served_bytes`: about 200 kB of messages."""


class OtherLogs(Protocol):
    """Decides which logs other than ``main`` are scanned, and tells `Outbound.set_other_scans`."""

    def change_subscriptions(self, changed: ChangedSubscriptions) -> None: ...

    def drop_planned_starts(self) -> None:
        """Forgets what was planned for an earlier SUBSCRIBE, which the log may have refused."""


class Outbound:
    """The sending half of the connection that ``opened`` its session."""

    def __init__(
        self, host: ConnectionHost, cache: MessageCache, opened: SessionResult, rights: Rights, limits: ClientLimits
    ) -> None:
        session = opened.session
        self.subscriptions = SubscriptionSet(session.subscriptions, rights)
        self.window = SendWindow(host, cache, session, self.subscriptions, limits)
        self.context = ScanContext(host, cache, self.window, self.subscriptions, session)
        self.main = MainScan(self.context)
        self.other_logs: OtherLogs | None = None
        """None as long as the cluster has had no log but ``main``."""
        self._host = host
        self._cache = cache
        self._scans: list[LogScan] = [self.main]
        self._turn = 0  # the index of the scan that takes the next step
        self.main.skip_to_first_subscription(opened.stored.first_seq - 1)

    # --------------------------------------------------------------------------------------------------- subscriptions
    def pause(self) -> None:
        """Stops the scans for a change of subscriptions."""
        self.window.is_paused = True
        self._leave_logs()

    def unpause(self) -> None:
        self.window.is_paused = False

    def _leave_logs(self) -> None:
        self._host.leave_log()
        for scan in self._scans:
            scan.drop_backlog()
        if self.other_logs is not None:
            self.other_logs.drop_planned_starts()

    def change_subscriptions(self, result: SessionResult, names: Collection[str], owed: Collection[str]) -> None:
        """Adopts the subscriptions to ``names`` in ``result``. Those to ``owed`` get the retained messages anew."""
        session = result.session
        was_wide = self.subscriptions.filters.is_wide
        stored = [subscription for subscription in session.subscriptions if subscription.filter in names]
        changed = self.subscriptions.change(names, stored, session.position)
        self.main.change_subscriptions(names, owed, changed.added)
        # The skip looks at all subscriptions, which is too slow to repeat for each change of a wide set.
        if not (was_wide and self.subscriptions.filters.is_wide):
            self.main.skip_to_first_subscription(result.stored.first_seq - 1)
        if self.other_logs is not None:
            self.other_logs.change_subscriptions(changed)

    def set_other_scans(self, scans: Iterable[LogScan]) -> None:
        """Replaces the scans of the logs other than ``main``. The next turn is that of ``main``."""
        self._scans = [self.main, *scans]
        self._turn = 0

    # --------------------------------------------------------------------------------------------------------- sending
    @property
    def is_idle(self) -> bool:
        """Whether `pump` has nothing to do."""
        if self.main.retained or self.window.output:
            return False
        if self.other_logs is None:
            return not self.main.backlog
        return not any(scan.backlog for scan in self._scans)

    def pump(self) -> None:
        """Sends what the client's window and socket allow. If that is much, it sends a part and wakes the host."""
        window = self.window
        if window.is_closed:
            return
        for scan in self._scans:
            if scan.is_outdated is not None and scan.is_outdated():
                scan.read_again()  # a slow client must not get a message that was deleted while it waited
        steps = 0
        work_max = self.subscriptions.work + STEP_WORK
        served_bytes_max = self._cache.served_bytes + SERVED_BYTES_AT_ONCE
        while not window.is_paused:
            if self.other_logs is None:
                has_more = self.main.step()
            else:
                has_more = self._step_in_turn()
            if not has_more:
                break
            steps += 1
            if (
                steps >= SENT_AT_ONCE
                or window.output_bytes >= SENT_BYTES_AT_ONCE
                or self.subscriptions.work >= work_max
                or self._cache.served_bytes >= served_bytes_max
            ):
                self._host.wake()
                break
        if window.output:
            window.flush()

    def _step_in_turn(self) -> bool:
        """Lets the next scan that can do so take a step. Returns False if none has more to do."""
        scans = self._scans
        for _ in scans:
            scan = scans[self._turn]
            self._turn = (self._turn + 1) % len(scans)
            if scan.step():
                return True
        return False

    # ------------------------------------------------------------------------------------------------- session updates
    def changes(self) -> OutboundChanges | None:
        """What the log has to store. It is returned again until it is passed to `on_stored`."""
        if self.main.retained:
            return self.window.changes(self.main.retained.changes())
        return self.window.changes(())

    def on_stored(self, changes: OutboundChanges) -> None:
        """Queues the packets that have waited for ``changes``. The next `pump` sends them."""
        if changes.retained_sent:
            self.main.on_retained_stored(changes.retained_sent)
        self.window.on_stored(changes)

    # --------------------------------------------------------------------------------------------------------- the end
    def close(self) -> None:
        """Sends nothing more, and returns the messages of shared subscriptions to their groups."""
        self.window.is_closed = True
        self._leave_logs()
        self.window.return_jobs()

    def release(self) -> None:
        """Drops the references that lead back to this object or to a scan, once the connection has ended."""
        self.other_logs = None
        self.set_other_scans(())
        self.window.release()
