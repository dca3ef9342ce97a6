"""Which cluster the variables choose. Nothing here connects."""

import pytest

import lanyinglog
from lanyinglog.cli.environment import DIR_VARIABLE, SERVER_VARIABLE, TLS_VARIABLES


@pytest.fixture(autouse=True)
def without_variables(monkeypatch):
    for variable in (SERVER_VARIABLE, DIR_VARIABLE, *TLS_VARIABLES):
        monkeypatch.delenv(variable, raising=False)


@pytest.mark.parametrize(
    ("value", "servers"), [("", [("127.0.0.1", 7420)]), ("log1,log2:9", [("log1", 7420), ("log2", 9)])]
)
def test_the_function_reads_the_servers_and_connect_does_not(monkeypatch, value, servers):
    monkeypatch.setenv(SERVER_VARIABLE, value)
    assert lanyinglog.from_environment() == {"servers": servers, "tls": None}
    assert list(lanyinglog.connect()._servers.nodes.addresses) == [("127.0.0.1", 7420)]


@pytest.mark.parametrize(
    ("variables", "cause"),
    [
        ({SERVER_VARIABLE: "http://log1"}, SERVER_VARIABLE),
        ({SERVER_VARIABLE: "log1", DIR_VARIABLE: "local"}, "mutually exclusive"),
        ({"LANYINGLOG_TLS_CERT": "app.pem"}, "LANYINGLOG_TLS_KEY and LANYINGLOG_TLS_CA not set"),
        (dict.fromkeys(TLS_VARIABLES, "absent.pem"), "absent.pem"),
    ],
)
def test_a_wrong_variable_is_named(monkeypatch, variables, cause):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(lanyinglog.ConfigError, match=cause):
        lanyinglog.from_environment()
