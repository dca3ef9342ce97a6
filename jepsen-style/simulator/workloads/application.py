"""The base class of simulated applications: processes that use the product's complete client.

They exist only in runs on trio. The client's TCP connections, clock and randomness are replaced, and nothing else.
A process may be killed or paused (SIGSTOP) at any moment.
"""

from __future__ import annotations

import random
from dataclasses import asdict
from types import SimpleNamespace

import trio

import lanyinglog
from lanyinglog.client import administration, delayed
from lanyinglog.client import client as client_module
from lanyinglog.client.consumer import demand, transaction_queue, worker_connection
from lanyinglog.client.network import connection, zones
from lanyinglog.client.producer import sender
from lanyinglog.client.timing import Timing
from lanyinglog.format import groups
from lanyinglog.format.batch import encode_in_parts
from lanyinglog.groups import admin, coordinator, dead_letter_writer, delayed_publisher
from lanyinglog.groups import group as active_group
from lanyinglog.groups.delivery import acknowledgements, dispatcher, health, reclaiming
from lanyinglog.net.address import Address
from lanyinglog.session.groups import member as group_member
from lanyinglog.tasks import backoff
from simulator.checkers.committed_log import SentBatch
from simulator.cluster.cluster import Cluster
from simulator.environment import Environment
from simulator.history import Violation
from simulator.nemesis.faults import Nemesis
from simulator.virtual_io.tcp import Host, TcpStream, current_host

PORT = 7420


class Application(Host):
    """A simulated application that uses the real client. Each of its processes is an ``incarnation``."""

    is_idle = True
    """Whether it awaits no reply, so that the run may end."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, name: str) -> None:
        super().__init__(cluster.network, name)
        self.cluster = cluster
        self.env = env = cluster.env
        self._nemesis = nemesis
        self.incarnation = 0
        self.heard_at = 0.0
        """When a leader last received something from it."""
        self.rng = random.Random(f"{env.plan.seed} {name}")
        self.scale = env.plan.timing.election_timeout_s
        self._scope = trio.CancelScope()
        self._resumed = trio.lowlevel.ParkingLot()

    # ---------------------------------------------------------------------------------------------------- lifecycle
    def start(self, after: int = 0) -> None:
        """Starts the process that follows incarnation ``after``, unless one has been started already."""
        if after != self.incarnation:
            return
        self.incarnation += 1
        self.is_stopped = False
        self._scope = trio.CancelScope()
        self._connections = []
        self.env.record("start", ("client", self.name))
        self.env.trio.nursery.start_soon(self._live, self._scope)
        if not self.env.healed:
            self.env.scheduler.after(self.scale * self.rng.expovariate(1 / 6), self._inject, self.incarnation)

    def is_away(self, timeouts: float) -> bool:
        """Whether no leader has heard it as a worker for this many election timeouts."""
        return self.env.scheduler.now - self.heard_at > timeouts * self.scale

    async def _live(self, scope: trio.CancelScope) -> None:
        self.enter()
        try:
            with scope:
                await self.live()
                if not scope.cancel_called:
                    self.env.scheduler.after(0.1 * self.scale, self.start, self.incarnation)
        except* Exception as error:
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        """Ends the run, because a check has failed or the client has raised an unexpected error."""
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if not isinstance(error, Violation):
            error = Violation(
                "no application error", f"{self.name}: {type(error).__name__}: {error}", ("client", self.name)
            )
        self.env.fail(error)

    def sent(self, client: str, topic: str, payload: bytes) -> SentBatch:
        """Registers a message before it is sent. Each gets its own client name, because they may overtake each
        other."""
        batch = SentBatch(client, 0, (b"".join(encode_in_parts(topic, [payload])),), ((topic, payload),))
        self.cluster.committed_log.sent(batch)
        return batch

    async def live(self) -> None:
        """The main function of a process."""
        usual = Timing(backoff_first_s=0.2, backoff_max_s=1.0)
        timing = Timing(**{name: value * self.scale for name, value in asdict(usual).items()})
        servers = [Address(name, PORT) for name in self.env.edge_names or self.env.initial_members]
        async with lanyinglog.connect(servers, timeout=float("inf"), timing=timing) as client:
            await self.run(client)

    async def run(self, client: lanyinglog.Client) -> None:
        """The application's work with a connected ``client``."""
        raise NotImplementedError

    def _inject(self, incarnation: int) -> None:
        if incarnation != self.incarnation or self.env.healed:
            return
        if self.rng.random() < 0.5:
            self.kill()
            self.env.scheduler.after(self.scale * self.rng.choice((0.05, 1.0, 4.0)), self.start, self.incarnation)
            return
        self.is_stopped = True
        self.env.count("application paused")
        self.env.record("fault", "pause", ("client", self.name))
        self.env.scheduler.after(self.scale * self.rng.choice((0.1, 0.5, 2.0, 6.0)), self.resume, incarnation)
        if self.rng.random() < 0.5:  # so that a new leader reassigns its prefetched messages
            self.env.scheduler.after(self.scale * self.rng.uniform(0, 0.3), self._nemesis.inject, "transfer")
        self.env.scheduler.after(self.scale * self.rng.expovariate(1 / 6), self._inject, incarnation)

    def kill(self) -> None:
        """Kills the process. The kernel closes its connections."""
        self.env.count("application killed")
        self.env.record("stop", ("client", self.name))
        self.close()
        self._scope.cancel()

    def heal(self) -> None:
        """Resumes the process. Restarts it if its client may refuse a restored cluster as a foreign one."""
        self.resume(self.incarnation)
        if not self.cluster.committed_log.continues_all_logs:
            self.kill()
            self.start(self.incarnation)

    def resume(self, incarnation: int) -> None:
        """SIGCONT."""
        if incarnation == self.incarnation:
            self.is_stopped = False
            self._resumed.unpark_all()
            for stream in self._connections:
                stream.wake()

    async def while_stopped(self) -> None:
        """Returns when the process runs."""
        while self.is_stopped:
            await self._resumed.park()


def replacements(env: Environment) -> list[tuple[object, str, object]]:
    """Gives clients the simulator's connections, randomness and time, and scales the coordinator's intervals."""

    async def open_stream(address: Address, timing: Timing, *_: object) -> TcpStream:
        await trio.lowlevel.checkpoint()
        return current_host().open(address.host)

    rng, scale = random.Random(f"{env.plan.seed} clients"), env.plan.timing.election_timeout_s
    secrets = SimpleNamespace(
        token_hex=lambda size: rng.randbytes(size).hex(), token_bytes=rng.randbytes, randbelow=rng.randrange
    )
    wall = SimpleNamespace(time_ns=lambda: env.wall_ns())
    periods = [(coordinator, name) for name in ("TICK_S", "LEAD_CHECK_S", "ABSENT_S", "ABSENT_IN_ORDER_S", "RETRY_S")]
    periods += [(delayed_publisher, name) for name in ("TICK_S", "POLL_S", "RETRY_S")]
    periods += [(acknowledgements, "BACKOFF_S"), (acknowledgements, "BACKOFF_S_MAX"), (group_member, "SILENCE_S_MIN")]
    periods += [(reclaiming, name) for name in ("FRESH_S", "ASK_INTERVAL_S", "LIMITED_S", "FETCH_RETURNS_S")]
    periods += [(reclaiming, "STARTING_S")]
    periods += [(dead_letter_writer, "RETRY_S")]
    periods += [(health, "COOLDOWN_S")]
    periods += [(dispatcher, "QUIET_S_MAX"), (demand, "PERIOD_S")]
    return [
        (connection, "_open_stream", open_stream),
        (client_module, "secrets", secrets),
        (administration, "secrets", secrets),
        (groups, "secrets", secrets),
        (worker_connection, "os", SimpleNamespace(getpid=lambda: 1)),
        (transaction_queue, "os", SimpleNamespace(urandom=random.Random(f"{env.plan.seed} attempts").randbytes)),
        (worker_connection, "_host_name", lambda: "simulated"),
        (delayed, "secrets", secrets),
        (sender, "os", SimpleNamespace(urandom=random.Random(f"{env.plan.seed} producers").randbytes)),
        (zones, "random", rng),
        (backoff, "random", rng),
        (coordinator, "time", wall),
        (active_group, "time", wall),
        (admin, "time", wall),
        *((module, name, getattr(module, name) * scale) for module, name in periods),
    ]
