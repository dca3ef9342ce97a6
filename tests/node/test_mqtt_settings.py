"""Beyond loopback, MQTT is closed by default (P10)."""

from __future__ import annotations

import pytest

from lanyinglog.errors import ConfigError
from lanyinglog.node.settings import load_node_config
from lanyinglog.process.port_settings import OPEN_NETWORK_KEY

TLS = {"mqtt_tls_listen": "0.0.0.0:8883", "mqtt_tls_cert": "a.pem", "mqtt_tls_key": "a.key"}
CLEAR = {"mqtt_listen": "0.0.0.0:1883", OPEN_NETWORK_KEY: True}


def load(**flags):
    return load_node_config(flags={"node": "n1", "data": "data", **flags})


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"mqtt_listen": "0.0.0.0:1883"}, "tokens must be encrypted"),
        ({**CLEAR, "mqtt_open": True}, "mqtt_open needs no token"),
        ({**TLS, "mqtt_open": True}, "mqtt_open needs no token"),
        ({**TLS, "mqtt_tls_key": None}, "mqtt_tls_key not set"),
    ],
)
def test_an_unsafe_or_incomplete_setting_is_refused(flags, words):
    with pytest.raises(ConfigError, match=words):
        load(**flags)


def test_a_port_beyond_loopback_needs_tokens_and_there_is_none_by_default():
    assert not load(**TLS).mqtt_open and not load(**CLEAR).mqtt_open
    assert load().mqtt_listen is load(mqtt_listen="off").mqtt_listen is None
