"""The state that all client sessions of a node share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import InitVar, dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import trio

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.errors import NotLeader
from lanyinglog.groups.admin import GroupAdmin
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.groups.delayed_admin import DelayedAdmin
from lanyinglog.groups.owner_admin import OwnerAdmin
from lanyinglog.limits import Limits
from lanyinglog.log.interfaces import ReadableLog, WritableLog
from lanyinglog.log.mqtt.log import MqttLog
from lanyinglog.log.notifier import Notifier
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeStatus
from lanyinglog.mqtt.leader.admin import MqttAdmin
from lanyinglog.net.throttle import LoopThrottle
from lanyinglog.session.authorize import visible_topics
from lanyinglog.session.backup import Backups
from lanyinglog.session.edge_registry import EdgeRegistry
from lanyinglog.session.hub import Hub
from lanyinglog.session.log_leases import LogLeases
from lanyinglog.session.peers import PeerServices
from lanyinglog.session.poller import Poller
from lanyinglog.session.registry import ClientInfo, ClientRegistry
from lanyinglog.session.routes import RoutesAnnouncer
from lanyinglog.session.uploads import Uploads
from lanyinglog.wire.operations import OPERATIONS, OperationHandler

if TYPE_CHECKING:
    from lanyinglog.log.remote.log import RemoteLog


@dataclass(slots=True)
class ServerContext:
    """The services, limits and registries that a session needs.

    The caller runs the tasks of the notifier, the hub, the announcer, the group coordinator, the authenticator and
    the poller. Without a poller, each session waits for its own socket. ``web_addresses`` returns the addresses at
    which browsers reach the cluster's nodes.

    Sessions see the log only through ``reader`` and ``proposer``, and administer it only through ``operations``.
    For a log that this process does not store, ``remote`` is set, and there are no ``coordinator`` and ``backups``.
    """

    service: InitVar[LogService | RemoteLog]
    authenticator: Authenticator
    node: str
    cluster: str
    limits: Limits
    poller: Poller | None = None
    registry: ClientRegistry = field(default_factory=ClientRegistry)
    web_addresses: Callable[[], tuple[str, ...]] = tuple
    throttle: LoopThrottle = field(default_factory=LoopThrottle)
    uploads: Uploads = field(default_factory=Uploads)
    serve_mqtt: Callable[[trio.abc.Stream, ClientInfo], None] | None = None
    """Takes over the WebSocket of an MQTT client."""
    is_edge: bool = False
    has_slow_link: bool = False
    """Whether it is an edge with the limits of `net.slow_link`."""
    is_draining: bool = False
    """Whether the process is about to stop, and so is not ready."""
    remote: RemoteLog | None = field(init=False, default=None)
    reader: ReadableLog = field(init=False)
    proposer: WritableLog = field(init=False)
    mqtt_log: MqttLog = field(init=False)
    backups: Backups = field(init=False)
    notifier: Notifier = field(init=False)
    hub: Hub = field(init=False)
    announcer: RoutesAnnouncer = field(init=False)
    logs: LogLeases[ServerContext] = field(init=False)
    """In ``main``: the contexts of the other logs."""
    coordinator: GroupCoordinator = field(init=False)
    peers: PeerServices | None = field(init=False, default=None)
    """Only a process that stores the log has them."""
    operations: Mapping[str, OperationHandler] = field(init=False)
    edges: EdgeRegistry = field(init=False)

    def __post_init__(self, service: LogService | RemoteLog) -> None:
        self.reader, self.proposer = service.reader, service.proposer
        self.notifier = Notifier(service.reader)
        self.hub = Hub(self.notifier)
        self.announcer = RoutesAnnouncer(service.reader)
        self.logs = LogLeases(service.reader)
        if hasattr(service, "admin"):  # `isinstance` would make every node import `remote`
            self._serve_stored(cast(LogService, service))
        else:
            self._serve_remote(service)

    async def run_log(self) -> None:
        """Runs the tasks that belong to the log, and not to the process, until cancelled."""
        async with trio.open_nursery() as nursery:
            for part in (self.notifier, self.hub, self.announcer, *(() if self.remote else (self.coordinator,))):
                nursery.start_soon(part.run)

    def status(self) -> NodeStatus:
        """The status that clients are shown."""
        if self.remote is None:
            return self.reader.status()
        return self.remote.presented_status(self.node, is_draining=self.is_draining)

    def status_values(self) -> dict[str, Any]:
        """`status` as JSON."""
        return self.status().as_dict() | ({"edge": True} if self.is_edge else {})

    def _serve_remote(self, remote: RemoteLog) -> None:
        self.remote = remote
        restored = NotLeader("the log was restored or recreated: reconnect")
        remote.proposer.on_rewind = partial(self.registry.end_producers, restored)
        self.operations = {verb: partial(remote.proposer.operation, verb) for verb in OPERATIONS} | {
            "topics": partial(visible_topics, reader=self.reader),
            "tables": remote.reader.tables.listing,
            "logs": remote.logs,
            "clients": self.registry.clients,
            "rights": self.authenticator.rights,
        }

    def _serve_stored(self, service: LogService) -> None:
        self.backups = Backups(service.admin)
        self.mqtt_log, mqtt = service.mqtt, MqttAdmin(service)
        self.peers = PeerServices(service.reader)
        self.peers.handlers["admitted"] = partial(_hear_admissions, service)
        self.coordinator = GroupCoordinator(service, self.authenticator.group_quota)
        log, keys = service.admin, self.authenticator
        groups = GroupAdmin(service, self.coordinator, keys.is_end_user)
        delayed, owners = DelayedAdmin(service, self.coordinator), OwnerAdmin(service)
        self.edges = EdgeRegistry(lambda: service.reader.last_seq, self.registry)
        self.operations = {
            "topics": partial(visible_topics, reader=self.reader),
            "tables": self.reader.tables.listing,
            "clients": self.registry.clients,
            "present": self.edges.present,
            "edges": self.edges.edges,
            "edge_clients": self.edges.edge_clients,
            "edge_report": self.edges.edge_report,
            "log_info": log.log_info,
            "log_set": log.log_set,
            "topic_purge": log.topic_purge,
            "logs": service.routes_admin.logs,
            "log_create": service.routes_admin.log_create,
            "log_remove": service.routes_admin.log_remove,
            "log_nodes": service.routes_admin.log_nodes,
            "transfer": log.transfer,
            "member_add": log.member_add,
            "member_remove": log.member_remove,
            "groups": groups.groups,
            "group_info": groups.group_info,
            "group_pause": groups.group_pause,
            "group_set": groups.group_set,
            "group_seek": groups.group_seek,
            "group_remove": groups.group_remove,
            "group_retry": groups.group_retry,
            "group_clear_missed": groups.group_clear_missed,
            "letters_redrive": groups.letters_redrive,
            "letters_drop": groups.letters_drop,
            "delay_cancel": delayed.delay_cancel,
            "delayed": delayed.delayed,
            "delayed_cancel": delayed.delayed_cancel,
            "mqtt_sessions": mqtt.mqtt_sessions,
            "mqtt_remove": mqtt.mqtt_remove,
            "rights": keys.rights,
            "keys": keys.keys,
            "key_set": keys.key_set,
            "key_remove": keys.key_remove,
            "key_revoke": keys.key_revoke,
            "usage": owners.usage,
            "owner_free": owners.owner_free,
        }


async def _hear_admissions(service: LogService, admissions: object) -> dict[str, Any]:
    service.proposer.hear_admissions(admissions)
    return {}
