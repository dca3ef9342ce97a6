"""The steps of docs/upgrading.md: from a release to today's code and back, while clients of both are at work."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from releases import Release

from acceptance.assertions import Skipped, require
from acceptance.installation import EDGE, HOSTS, NODES, PUSHER, TODAY, WAIT_S_MAX
from acceptance.production.deployment import LOGS, wait_until
from acceptance.upgrade.installation import ARCHIVER, MixedInstallation
from lanyinglog import __version__
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.net.address import WEB_PORT_OFFSET

SHOP = Path(__file__).with_name("shop.py")
SHOPS = ("old-at-nodes", "old-at-edge", "new-at-nodes")
PAGE = "old-page"
PAYMENTS = "payments"
CLIENTS = (*SHOPS, PAGE)
OTHERS = (EDGE, PUSHER, ARCHIVER)
READY = {EDGE: "edge_ready", PUSHER: "pusher_started", ARCHIVER: "archive_started"}
DOCTOR = "doctor --timeout 20"
"""Beside other checks, a node may need more than the default of 2 s."""


def upgrade_and_roll_back(release: Release) -> dict[str, object]:
    """Upgrades ``release`` to today's code, goes back, and returns the figures of the run. If today's level is higher
    than the release's, that is held, and raised last."""
    if not release.is_in_history:
        raise Skipped("needs the repository's history")
    if not shutil.which("node"):
        raise Skipped("needs Node.js")
    hold = {}
    if release.level < FeatureLevel.KNOWN:
        hold["LANYINGLOG_FEATURE_LEVEL_MAX"] = str(release.level)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-check-")))
        site = MixedInstallation(release, directory, stack)
        _begin(site)
        site.run(site.old, f"backup {directory}/backup")
        _upgrade(site, hold)
        require(_levels(site) == {release.level}, f"the logs have the levels {_levels(site)}")
        for name in (*reversed(OTHERS), *NODES):
            _replace(site, site.old, name, **hold)  # a variable that is left behind must do no harm
        counts = _close_clients(site)
        _require_archived(site)
        if hold:
            _raise_level(site)
        counts |= _close_clients(site, [PAYMENTS])
        if hold:
            _require_release_refused(site)
        for name in site.processes:
            require("Traceback" not in (log := site.log_of(name)), f"{name}: {log.partition('Traceback')[2][:3_000]}")
    return {"from": release.name, "orders and messages": counts}


def _begin(site: MixedInstallation) -> None:
    """Starts the release, and leaves its first node stopped, and so far behind that it needs a snapshot."""
    for name in (*NODES, EDGE, PUSHER):
        site.start(site.old, name)
    site.run(TODAY, "status --wait 60")
    for line in (f"log create {LOGS[1]} --topics {LOGS[1]}.>", "table put prices tea 3", "notify anna Welcome"):
        site.run(site.old, f"{line} --timeout 60")
    site.run(TODAY, "status --wait 60")
    site.stop(NODES[0])
    [before] = site.run(TODAY, "log set --max-messages 1 --max-bytes 1048576 --yes --timeout 60")

    def keeps_entries() -> object:
        site.run(TODAY, f"publish past {'x' * 50_000}")
        [info] = site.run(TODAY, "log info")
        return info["first_index"] <= before["last_index"] + 1 and f"nothing is trimmed: {info}"

    wait_until(keeps_entries)
    site.run(TODAY, "log set --no-max-messages --no-max-bytes")
    site.start(site.old, ARCHIVER)
    for shop in SHOPS:
        servers = _servers(site, [EDGE] if shop.endswith("edge") else NODES)
        site.spawn(site.old if shop.startswith("old") else TODAY, shop, SHOP, shop, servers, site.files)
    _open_page(site)
    _start_payments(site)
    _require_progress(site)


def _open_page(site: MixedInstallation) -> None:
    """Starts the release's JavaScript client at the edge. Like a page in a browser, it outlasts the whole upgrade."""
    key = site.directory / "web.pem"
    site.run(site.old, f"key add web --publish chat.> --subscribe chat.> --file {key} --timeout 60")
    token = site.execute(site.old, ["token", str(key), "anna"]).stdout.decode().strip()
    program = ("node", "--experimental-websocket", "--no-warnings", Path(__file__).with_name("page.mjs"))
    edge = f"http://{HOSTS[EDGE]}:{site.port + WEB_PORT_OFFSET}"
    site.spawn_program(PAGE, *program, site.old / "lanyinglog/web/lanyinglog.js", edge, token, WAIT_S_MAX)


def _start_payments(site: MixedInstallation) -> None:
    """Starts the client that repeats idempotency keys at all web ports. It goes on until the level has risen."""
    tokens = []
    for name, options in {"till": "--backend", "wallet": "--no-backend"}.items():
        key = site.directory / f"{name}.pem"
        rights = "--publish payments --subscribe payments"
        site.run(site.old, f"key add {name} {options} {rights} --file {key} --timeout 60")
        tokens.append(site.execute(site.old, ["token", str(key), "anna"]).stdout.decode().strip())
    servers = ",".join(f"{host}:{site.port + WEB_PORT_OFFSET}" for host in HOSTS.values())
    site.spawn(TODAY, PAYMENTS, Path(__file__).with_name("payments.py"), servers, *tokens)


def _upgrade(site: MixedInstallation, hold: dict[str, str]) -> None:
    site.start(TODAY, NODES[0], **hold)
    site.run(TODAY, "status --wait 60")
    wait_until(lambda: "snapshot_installed" not in site.log_of(NODES[0]) and "the new node has got no snapshot")
    for name in NODES[1:]:
        _replace(site, TODAY, name, **hold)
        _require_same_state(site, NODES[: NODES.index(name) + 1])
    _require_named(site, is_upgraded=False)
    for name in OTHERS:
        _replace(site, TODAY, name)
    _require_named(site, is_upgraded=True)


def _replace(
    site: MixedInstallation, source: Path, name: str, clients: Sequence[str] = (*CLIENTS, PAYMENTS), **variables: str
) -> None:
    site.stop(name)
    earlier = len(site.log_of(name))
    site.start(source, name, **variables)
    if name in NODES:
        site.run(TODAY, "status --wait 60")
    else:
        wait_until(lambda: READY[name] not in (log := site.log_of(name)[earlier:]) and f"{name} is not ready: {log}")
    _require_progress(site, clients)


def _require_progress(site: MixedInstallation, clients: Sequence[str] = (*CLIENTS, PAYMENTS)) -> None:
    for client in clients:
        with suppress(BrokenPipeError):
            site.processes[client].stdin.write(b"\n")
    _read_counts(site, clients)


def _close_clients(site: MixedInstallation, clients: Sequence[str] = CLIENTS) -> dict[str, int]:
    for client in clients:
        site.processes[client].stdin.close()
    return _read_counts(site, clients)


def _read_counts(site: MixedInstallation, clients: Sequence[str]) -> dict[str, int]:
    """Waits for the answer of each client, which is the number of its orders or messages."""
    counts = {}
    for client in clients:
        line = site.processes[client].stdout.readline()
        require(bool(line), f"the client {client} has failed: {site.log_of(client)[-3_000:]}")
        counts[client] = int(line)
    return counts


def _require_named(site: MixedInstallation, *, is_upgraded: bool) -> None:
    """`doctor` tells the release's pusher and archiver from today's."""

    def lacking() -> object:
        found = [row["found"] for row in site.run(TODAY, DOCTOR, codes=(0, 4)) if row["check"] == "versions"]
        named = [text.endswith(f" {__version__}") for kind in (PUSHER, ARCHIVER) for text in found if kind in text]
        return named != [is_upgraded or site.old_version == __version__] * 2 and f"doctor says {found}"

    wait_until(lacking)


def _require_same_state(site: MixedInstallation, upgraded: Sequence[str]) -> None:
    """`doctor` finds no difference, although one node has installed a snapshot, and both versions have written."""

    def lacking() -> object:
        rows = [row for row in site.run(TODAY, DOCTOR, codes=(0, 4)) if row["check"] in ("history", "state")]
        require(all(row["ok"] for row in rows), f"doctor says {rows}")
        states = [row for row in rows if row["check"] == "state"]
        left_out = {row["node"] for row in states if row["advice"]}  # of additional logs, doctor prints only such notes
        return (not states or not left_out.isdisjoint([None, *upgraded])) and f"doctor says {rows}"

    wait_until(lacking)


def _levels(site: MixedInstallation) -> set[int]:
    return {site.run(TODAY, f"log info --log {log}")[0]["level"] for log in LOGS}


def _require_archived(site: MixedInstallation) -> None:
    """The release extracts all that was acknowledged from the archive, to which both versions have written."""
    acknowledged = {log: site.run(TODAY, f"log info --log {log}")[0]["last_seq"] for log in LOGS}
    site.stop(ARCHIVER)
    site.run(site.old, f"archive run {site.archive} --once --timeout 60")
    rows = site.run(site.old, f"archive extract {site.archive} {site.directory}/extracted")
    extracted = {row["log"]: row["last_seq"] for row in rows}
    require(all(extracted[log] >= acknowledged[log] for log in LOGS), f"it has {extracted}, and not {acknowledged}")


def _raise_level(site: MixedInstallation) -> None:
    """Upgrades the nodes without the setting, so that the level rises."""
    for name in NODES:
        site.stop(name)
        site.start(TODAY, name)
        site.run(TODAY, "status --wait 60")
    wait_until(lambda: _levels(site) != {FeatureLevel.KNOWN} and "the level does not rise")
    _require_progress(site, [PAYMENTS])  # the edge still runs the release
    _replace(site, TODAY, EDGE, [PAYMENTS])


def _servers(site: MixedInstallation, names: Sequence[str]) -> str:
    return ",".join(f"{HOSTS[name]}:{site.port}" for name in names)


def _require_release_refused(site: MixedInstallation) -> None:
    """The release does not start on a log of a higher level."""
    site.stop(NODES[0])
    site.start(site.old, NODES[0])
    code = site.processes[NODES[0]].wait(WAIT_S_MAX)
    require(code == 1 and "the log has feature level" in site.log_of(NODES[0]), "the release serves a higher level")
