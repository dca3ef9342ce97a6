"""The settings loader, and which variables each program takes from it."""

from __future__ import annotations

import os

import pytest
from click.testing import CliRunner
from support.cli_process import run

from lanyinglog.cli.commands.pusher import pusher
from lanyinglog.errors import ConfigError
from lanyinglog.node.settings import VARIABLES
from lanyinglog.process.parsers import parse_cluster, parse_path
from lanyinglog.process.settings import gather
from lanyinglog.pusher import process
from lanyinglog.pusher.settings import PusherSettings

PARSERS = {"name": parse_cluster, "source": {"name": parse_cluster, "file": parse_path}}


def test_a_table_has_its_own_keys_and_no_variable(tmp_path):
    (file := tmp_path / "a.toml").write_text('name = "a"\n[source]\nname = "b"\nfile = "c"')
    found, sources = gather(PARSERS, file, {"LANYINGLOG_NAME": "d", "LANYINGLOG_SOURCE": "e"}, {})
    assert found == {"name": "d", "source": {"name": "b", "file": tmp_path / "c"}}
    assert sources == {"name": "LANYINGLOG_NAME", "source": str(file)}


@pytest.mark.parametrize(
    ("text", "why"),
    [("source = 1", "source must be a table"), ("[source]\nfiles = 1", "unknown key 'files'; did you mean file")],
)
def test_a_wrong_table_is_named(tmp_path, text, why):
    (file := tmp_path / "a.toml").write_text(text)
    with pytest.raises(ConfigError, match=f"a.toml: {why}"):
        gather(PARSERS, file, {}, {})


def test_an_edge_refuses_a_misspelt_variable_but_not_those_of_a_node():
    check = ("edge", "--check", "--server", "127.0.0.1:1")
    assert "did you mean LANYINGLOG_WEB_OPEN?" in run(*check, environment={"LANYINGLOG_WEB_OPN": "1"}).err
    assert run(*check, environment={"LANYINGLOG_PEER_LISTEN": "?", "LANYINGLOG_DATA": ""}).code == 0


@pytest.fixture
def start_pusher(monkeypatch):
    """Returns the settings with which the command would run a pusher, and what it has printed."""
    started = []
    monkeypatch.setattr(process, "run", lambda settings, **_: started.append(settings))
    for name in [name for name in os.environ if name.startswith("LANYINGLOG_")]:
        monkeypatch.delenv(name)

    def start(environment, *arguments):
        result = CliRunner().invoke(pusher, arguments, env=environment, catch_exceptions=False)
        return started.pop(), result.output

    return start


def test_a_pusher_reads_no_variable_of_a_node_but_the_log_format(start_pusher):
    environment = dict.fromkeys((*VARIABLES, "LANYINGLOG_NAME", "LANYINGLOG_WEB_OPN", "LANYINGLOG_CA_FILE"), "?")
    settings, printed = start_pusher(environment | {"LANYINGLOG_LOG_FORMAT": "text"})
    assert (settings, printed) == (PusherSettings(log_format="text"), "")


@pytest.mark.parametrize(
    ("exported", "flags", "expected", "warns"),
    [
        ("text", (), "text", False),
        ("text", ("--log-format", "auto"), "auto", False),
        ("", (), "json", False),
        ("xml", (), "json", True),
    ],
)
def test_the_variable_lies_between_the_file_and_the_flag(start_pusher, tmp_path, exported, flags, expected, warns):
    (file := tmp_path / "pusher.toml").write_text('log_format = "json"')
    settings, printed = start_pusher({"LANYINGLOG_LOG_FORMAT": exported}, "--config", str(file), *flags)
    assert (settings.log_format, "LANYINGLOG_LOG_FORMAT must be" in printed) == (expected, warns)
