"""Opens the ports that a process's settings name, and the certificate that MQTT clients are shown."""

from __future__ import annotations

import structlog
import trio

from lanyinglog.errors import ConfigError
from lanyinglog.net.address import Address
from lanyinglog.net.tls.context import PublicTls
from lanyinglog.process.port_settings import PortSettings

log = structlog.get_logger()


async def open_listeners(key: str, address: Address | None) -> list[trio.SocketListener]:
    """The listeners for the setting ``key``, or none if that is off. Raises `ConfigError`."""
    try:
        return [] if address is None else await trio.open_tcp_listeners(address.port, host=address.listen_host)
    except OSError as error:
        raise ConfigError(f"{key}: can't listen on {address}: {error}") from error


def local_address(listener: trio.SocketListener) -> Address:
    return Address(*listener.socket.getsockname()[:2])


def mqtt_tls(config: PortSettings) -> PublicTls | None:
    if config.mqtt_tls_listen is None or config.mqtt_tls_cert is None or config.mqtt_tls_key is None:
        return None
    ca = None if config.tls is None else config.tls.ca
    return PublicTls(config.mqtt_tls_cert, config.mqtt_tls_key, ca, on_error=warn_not_renewed)


def warn_not_renewed(why: str) -> None:
    log.warning("tls_not_renewed", why=why)
