"""The state that all client sessions of a node share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import InitVar, dataclass, field

import trio

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.coordinator.admin import GroupAdmin
from lanyinglog.coordinator.coordinator import GroupCoordinator
from lanyinglog.coordinator.delayed_admin import DelayedAdmin
from lanyinglog.coordinator.mqtt_admin import MqttAdmin
from lanyinglog.limits import Limits
from lanyinglog.log.interfaces import ReadableLog, WritableLog
from lanyinglog.log.mqtt_log import MqttLog
from lanyinglog.log.notifier import Notifier
from lanyinglog.log.service import LogService
from lanyinglog.net.throttle import LoopThrottle
from lanyinglog.session.backup import Backups
from lanyinglog.session.edge_registry import EdgeRegistry
from lanyinglog.session.hub import Hub
from lanyinglog.session.log_leases import LogLeases
from lanyinglog.session.peers import PeerServices
from lanyinglog.session.poller import Poller
from lanyinglog.session.registry import ClientInfo, ClientRegistry
from lanyinglog.session.routes import RoutesAnnouncer
from lanyinglog.wire.operations import OperationHandler


@dataclass(slots=True)
class ServerContext:
    """The services, limits and registries that a session needs.

    The caller runs the tasks of the notifier, the hub, the announcer, the group coordinator, the authenticator and
    the poller. Without a poller, each session waits for its own socket. ``web_addresses`` returns the addresses at
    which browsers reach the cluster's nodes.

    Sessions see the log only through ``reader`` and ``proposer``, and administer it only through ``operations``.
    """

    service: InitVar[LogService]
    authenticator: Authenticator
    node: str
    cluster: str
    limits: Limits
    poller: Poller | None = None
    registry: ClientRegistry = field(default_factory=ClientRegistry)
    web_addresses: Callable[[], tuple[str, ...]] = tuple
    throttle: LoopThrottle = field(default_factory=LoopThrottle)
    serve_mqtt: Callable[[trio.abc.Stream, ClientInfo], None] | None = None
    """Takes over the WebSocket of an MQTT client."""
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

    def __post_init__(self, service: LogService) -> None:
        self.reader, self.proposer, self.backups = service.reader, service.proposer, Backups(service.admin)
        self.mqtt_log, mqtt = service.mqtt, MqttAdmin(service)
        self.notifier = Notifier(service.reader)
        self.hub = Hub(self.notifier)
        self.peers = PeerServices(service.reader)
        self.announcer = RoutesAnnouncer(service.reader)
        self.logs = LogLeases(service.reader)
        self.coordinator = GroupCoordinator(service)
        log, groups, keys = service.admin, GroupAdmin(service, self.coordinator), self.authenticator
        delayed = DelayedAdmin(service, self.coordinator)
        self.edges = EdgeRegistry(lambda: service.reader.last_seq, self.registry)
        self.operations = {
            "topics": service.reader.topics,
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
        }
