"""What ``node --check`` verifies beyond the settings themselves, without opening a port or changing the log."""

from __future__ import annotations

import os
from pathlib import Path

from lanyinglog.errors import ConfigError
from lanyinglog.net.tls.context import PublicTls, presented_certificate
from lanyinglog.node.handshake import Removed
from lanyinglog.node.markers import check_markers
from lanyinglog.node.settings import LISTEN_KEYS, NodeConfig
from lanyinglog.process.port_settings import check_distinct
from lanyinglog.store.backup import peek
from lanyinglog.store.layout import DATA_FILE
from lanyinglog.wire.requests import DEFAULT_LOG as LOG_NAME


def certified_hosts(config: NodeConfig) -> list[str]:
    """The hosts that the node's certificate must list."""
    return sorted({config.advertised.host} | ({config.peers[config.node].host} if len(config.peers) > 1 else set()))


def check_files(config: NodeConfig) -> None:
    """Raises `ConfigError` if the node could not use its data or ports, or others would reject its certificate."""
    nearest = next(filter(Path.exists, (config.data.absolute(), *config.data.absolute().parents)))
    if not nearest.is_dir():
        raise ConfigError(f"data = {config.data}, but {nearest} is not a directory")
    if not os.access(nearest, os.W_OK | os.X_OK):
        raise ConfigError(f"data = {config.data}, but this user can't write to {nearest}")
    if (config.data / LOG_NAME / DATA_FILE).exists():
        owner, _ = peek(config.data / LOG_NAME)
        if (owner.node, owner.cluster) != (config.node, config.cluster):
            raise ConfigError(f"data = {config.data} belongs to the node {owner.node} of the cluster {owner.cluster}")
    try:
        check_markers(config.data, LOG_NAME)
    except Removed as error:
        raise ConfigError(str(error)) from None
    check_distinct(config.addresses(LISTEN_KEYS))
    if config.tls is not None:
        for host in certified_hosts(config):
            presented_certificate(config.tls, host)
    if config.mqtt_tls_cert and config.mqtt_tls_key:
        PublicTls(config.mqtt_tls_cert, config.mqtt_tls_key, None, on_error=lambda why: None)
