"""An edge's settings: as closed as a node's, with errors that name the cause."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack

import pytest
from support.prerequisites import needs

from lanyinglog.edge.ports import addresses_of, bind_ports
from lanyinglog.edge.settings import load_edge_config
from lanyinglog.errors import ConfigError
from lanyinglog.net.address import Address

NODES = {"servers": "127.0.0.1:7000"}


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"servers": None}, "servers is not set"),
        ({"servers": "log1.invalid"}, "log1.invalid:7420, and all messages would cross the network unencrypted"),
        ({"servers": "127.0.0.1"}, "servers and client_listen both have 127.0.0.1:7420"),
        ({"servers": [7420]}, "servers must be a list of host:port"),
        ({"client_listen": "0.0.0.0:1"}, "client_listen = 0.0.0.0:1 is reachable from the network"),
        ({"web_listen": "0.0.0.0:1"}, "web_behind_proxy"),
        ({"web_listen": "0.0.0.0:1", "web_behind_proxy": True, "web_open": True}, "web_open needs no token"),
        ({"mqtt_listen": "0.0.0.0:1"}, "use mqtt_tls_listen"),
        ({"mqtt_tls_listen": "0.0.0.0:1"}, "needs a certificate and its key"),
        ({"client_listen": "off"}, "would serve nobody"),
        ({"metrics_listen": "127.0.0.1:7420"}, "client_listen and metrics_listen both have port 7420"),
        ({"web_proxy_hops": True}, "web_proxy_hops must be the number of your proxies"),
        ({"processes": "0"}, "processes must be 1 to 256"),
        ({"processes": 1.5}, "processes must be 1 to 256"),
        ({"slow_link": True, "processes": 2}, "an edge with slow_link has one process"),
        ({"slow_link": "true", "mqtt_listen": "127.0.0.1:1"}, "and no MQTT port"),
        ({"drain_s": "soon"}, "drain_s must be 0 to 600 seconds"),
        ({"name": "e" * 29}, "name may have 28 characters"),
        ({"data": "x"}, "unknown key 'data'"),
    ],
)
def test_wrong_or_unsafe_settings_are_refused(flags, message):
    with pytest.raises(ConfigError, match=message):
        load_edge_config(flags=NODES | flags)


def test_flags_override_variables_which_override_the_file(tmp_path):
    file = tmp_path / "edge.toml"
    file.write_text(
        'servers = ["127.0.0.1:1", "127.0.0.1:2"]\nname = "a"\ndrain_s = 1\n[limits]\nhandshake_s_max = 3\n'
    )
    environ = {"LANYINGLOG_NAME": "b", "LANYINGLOG_DRAIN_S": "2s", "LANYINGLOG_SERVER": "127.0.0.1:3"}
    config = load_edge_config(file, environ=environ, flags={"name": "c"})
    assert (config.name, config.drain_s, [one.port for one in config.servers]) == ("c", 2, [1, 2])
    assert (config.limits.handshake_s_max, config.limits.connections_max) == (3, 25_000)
    assert load_edge_config(environ=environ).servers == (Address("127.0.0.1", 3),)


def test_several_processes_need_a_kernel_that_spreads_connections(monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    assert load_edge_config(flags=NODES).processes == 1
    with pytest.raises(ConfigError, match=r"SO_REUSEPORT.*darwin does not: run several edges"):
        load_edge_config(flags=NODES | {"processes": 2})


@needs("Linux")  # for SO_REUSEPORT
def test_processes_share_a_port_with_each_other_but_not_with_another_edge():
    with ExitStack() as stack:
        any_port = {"web_listen": Address("127.0.0.1", 0)}
        first, second = bind_ports(any_port, 2, stack)
        ports = addresses_of(any_port, first)
        assert addresses_of(any_port, second) == ports
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(ports["web_listen"])
        first["web_listen"][0].listen()
        with pytest.raises(ConfigError, match="web_listen: can't listen on"):
            bind_ports(ports, 2, stack)
