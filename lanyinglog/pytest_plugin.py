"""pytest fixtures with real nodes (docs/testing.md).

pytest imports this module in every project that has the package installed, so the rest is imported only on use.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from lanyinglog.cli.local.temporary import TemporaryCluster
    from lanyinglog.sync import Client

_DEFAULTS = {"nodes": 1, "pusher": False, "redirect": True, "shared": None}
_has_redirected = False


def pytest_configure(config: pytest.Config) -> None:
    marker = "lanyinglog(nodes=1, pusher=False, redirect=True, shared=None): options of the fixture lanyinglog_cluster"
    config.addinivalue_line("markers", marker)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call() -> Iterator[None]:
    """Keeps a test that redirects no client from reaching the clusters of earlier tests."""
    with ExitStack() as stack:
        if _has_redirected:
            from lanyinglog.client import redirection

            if not redirection.is_redirecting():
                stack.enter_context(redirection.running_test())
        yield


def _options(request: pytest.FixtureRequest) -> dict[str, Any]:
    options: dict[str, Any] = dict(_DEFAULTS)
    for marker in reversed(list(request.node.iter_markers("lanyinglog"))):
        if marker.args or marker.kwargs.keys() - _DEFAULTS.keys():
            pytest.fail(f"the marker lanyinglog takes only the keywords {', '.join(_DEFAULTS)}", pytrace=False)
        options |= marker.kwargs
    if options["shared"] not in (None, "module", "session"):
        pytest.fail(f"shared must be 'module', 'session' or None, not {options['shared']!r}", pytrace=False)
    if options["shared"] and options["pusher"]:
        pytest.fail("a cluster with a pusher can't be emptied between tests: pass shared=None", pytrace=False)
    return options


class _SharedClusters:
    """The clusters of a module or a session, one of each size. They end with ``stack``."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._by_size: dict[int, TemporaryCluster] = {}

    def take_empty(self, nodes: int) -> TemporaryCluster:
        from lanyinglog.cli.local.isolation import empty
        from lanyinglog.cli.local.temporary import temporary_cluster
        from lanyinglog.client.arguments import parse_servers
        from lanyinglog.client.redirection import sharing

        if nodes in self._by_size:
            empty(self._by_size[nodes])
        else:
            self._by_size[nodes] = self._stack.enter_context(temporary_cluster(nodes=nodes))
            self._stack.enter_context(sharing(parse_servers(self._by_size[nodes].servers)))
        return self._by_size[nodes]


@pytest.fixture(scope="module")
def _lanyinglog_module_clusters() -> Iterator[_SharedClusters]:
    with ExitStack() as stack:
        yield _SharedClusters(stack)


@pytest.fixture(scope="session")
def _lanyinglog_session_clusters() -> Iterator[_SharedClusters]:
    with ExitStack() as stack:
        yield _SharedClusters(stack)


@pytest.fixture
def lanyinglog_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[TemporaryCluster]:
    """A new cluster of one node for this test, unless a marker such as ``lanyinglog(nodes=3)`` says otherwise."""
    from lanyinglog.cli.environment import DIR_VARIABLE, SERVER_VARIABLE, TLS_VARIABLES
    from lanyinglog.cli.local.temporary import temporary_cluster
    from lanyinglog.client.threads.reopening import redirected

    global _has_redirected
    options = _options(request)
    with ExitStack() as stack:
        if options["shared"]:
            clusters: _SharedClusters = request.getfixturevalue(f"_lanyinglog_{options['shared']}_clusters")
            cluster = clusters.take_empty(options["nodes"])
            stack.callback(cluster._end_programs)
        else:
            cluster = stack.enter_context(temporary_cluster(nodes=options["nodes"], pusher=options["pusher"]))
        stack.callback(cluster.print_logs)  # pytest shows them if the test has failed
        for variable in (DIR_VARIABLE, *TLS_VARIABLES):  # they are meant for another cluster
            monkeypatch.delenv(variable, raising=False)
        monkeypatch.setenv(SERVER_VARIABLE, cluster.servers)
        if options["redirect"]:
            _has_redirected = True
            stack.enter_context(redirected(cluster.servers))
        yield cluster


@pytest.fixture
def lanyinglog_client(lanyinglog_cluster: TemporaryCluster) -> Iterator[Client]:
    """A blocking client of `lanyinglog_cluster`."""
    from lanyinglog.sync import connect

    with connect(lanyinglog_cluster.servers) as client:
        yield client
