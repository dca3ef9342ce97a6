"""Which variables reach the nodes of a local cluster."""

import os
from types import SimpleNamespace

from lanyinglog.cli.local import cluster
from lanyinglog.cli.local.processes import node_environment


def test_a_held_level_is_passed_on_and_other_settings_are_named(monkeypatch, capfd):
    monkeypatch.setenv("LANYINGLOG_FEATURE_LEVEL_MAX", "14")
    monkeypatch.setenv("LANYINGLOG_DRAIN_S", "5")
    passed = node_environment(os.environ)
    assert passed["LANYINGLOG_FEATURE_LEVEL_MAX"] == "14" and "LANYINGLOG_DRAIN_S" not in passed
    cluster.warn_before_start([SimpleNamespace(mqtt=None)])
    assert "ignore LANYINGLOG_DRAIN_S:" in capfd.readouterr().err
