"""The options that ``node`` and ``edge`` share."""

from __future__ import annotations

from typing import Any

import click

from lanyinglog.cli.options import Decorator, stacked
from lanyinglog.errors import ConfigError


def limits_of(pairs: tuple[str, ...]) -> dict[str, str]:
    limits = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals:
            raise ConfigError(f"--limit must be NAME=NUMBER, not {pair!r}")
        limits[key] = value
    return limits


def setting_flag(name: str, help: str) -> Decorator[Any]:
    """A boolean setting. It is None unless given, so that a variable or the settings file can set it."""
    return click.option(name, is_flag=True, default=None, help=help)


public_port_options = stacked(
    click.option("--metrics-listen", metavar="H:P", help="Listen address for /metrics and /ready.  [off]"),
    click.option("--metrics-tls-listen", metavar="H:P", help="The same with TLS and client certificates.  [off]"),
    click.option("--web-listen", metavar="H:P", help="Listen address for the HTTP gateway.  [off]"),
    setting_flag("--web-open", "Allow HTTP clients of this system account without an access token."),
    setting_flag("--web-behind-proxy", "Declare that a reverse proxy terminates TLS for the HTTP gateway."),
    click.option("--web-proxy-hops", metavar="N", help="Trusted proxies that append to X-Forwarded-For.  [1]"),
    click.option("--web-origins", metavar="URL,...", help="Origins allowed to use the gateway (CORS).  [same origin]"),
    click.option("--mqtt-listen", metavar="H:P", help="Listen address for MQTT, usually port 1883.  [off]"),
    setting_flag("--mqtt-open", "Allow MQTT clients of this system account without an access token."),
    setting_flag("--mqtt-unaltered", "Send control characters in MQTT topics and properties as they are, not as ~XX."),
    click.option(
        "--mqtt-tls-listen", metavar="H:P", help="Listen address for MQTT over TLS, usually port 8883.  [off]"
    ),
    click.option("--mqtt-tls-cert", metavar="FILE", help="Certificate that MQTT clients are shown."),
    click.option("--mqtt-tls-key", metavar="FILE", help="Private key of the MQTT certificate."),
    click.option(
        "--token-leeway",
        "token_leeway_s",
        metavar="DURATION",
        help="Allowed clock skew for a token's iat and nbf.  [60]",
    ),
    click.option(
        "--drain",
        "drain_s",
        metavar="DURATION",
        help="After SIGTERM, keep serving for this long while /ready fails.  [0]",
    ),
)
limit_option = click.option(
    "--limit", "limits", multiple=True, metavar="NAME=N", help="Override a limit, e.g. connections_max=50."
)
open_network_option = setting_flag(
    "--i-accept-an-open-unencrypted-port",
    "Allow unencrypted ports beyond loopback, and other accounts. Anyone who can reach the port can read and write.",
)
