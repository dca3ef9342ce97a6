"""Which tests each command runs, and the rule that keeps the default tier fast.

A file's path decides its tier, so a tier never imports the files of another. The default tier contains the quick one.
The default, the slow and the weekly tier together have every file once. ``conftest.py`` applies all this to pytest.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
QUICK, DEFAULT, SLOW, WEEKLY, LONG = "quick", "default", "slow", "weekly", "long"
TIERS = (QUICK, DEFAULT, SLOW, WEEKLY)
"""The tiers that have files. The long one has only commands."""

_PATHS = {
    QUICK: ("format/", "machine/", "raft/", "text/", "wire/"),
    SLOW: (
        # These start real nodes.
        "cli/",
        "client/test_conditions.py",
        "client/test_java.py",
        "client/test_rewind.py",
        "client/test_tracing.py",
        "client/test_worker.py",
        "compatibility/",
        "docs/",
        "edge/",
        "node/test_logging.py",
        "outbox/",
        "test_platforms.py",
        "web/",
        "windows/",
        # These take longest, and their packages have other tests.
        "archive/test_year.py",
        "client/test_accumulator.py",
        "client/test_concurrent_calls.py",
        "client/test_connection_reuse.py",
        "client/test_direct_send.py",
        "client/test_failover.py",
        "client/test_faulty_servers.py",
        "client/test_merged_gets.py",
        "client/test_sequencer.py",
        "client/test_sync.py",
        "client/test_tls.py",
        "gateway/test_conditions.py",
        "gateway/test_conformance.py",
        "gateway/test_openapi.py",
        "gateway/test_rounds.py",
        "gateway/test_route_rules.py",
        "groups/delivery/test_backpressure.py",
        "groups/delivery/test_gaps.py",
        "groups/delivery/test_worker_protocol.py",
        "groups/test_failing_jobs.py",
        "groups/test_generated_workloads.py",
        "groups/test_job_order.py",
        "remote/test_feed.py",
        "log/test_retention.py",
        "log/test_row_expiry.py",
        "log/test_state_checksum.py",
        "log/topic_index/test_model.py",
        "log/topic_index/test_progress.py",
        "mqtt/server/test_dialects.py",
        "mqtt/server/test_edges.py",
        "mqtt/server/test_failure_schedules.py",
        "mqtt/server/test_large_sessions.py",
        "mqtt/server/test_late_wills.py",
        "mqtt/server/test_refusals.py",
        "mqtt/server/test_several_logs.py",
        "push/test_makers.py",
        "push/test_planning.py",
        "push/test_step_rows.py",
        "pusher/test_broadcasts.py",
        "pusher/test_named_providers.py",
        "pusher/test_quotas.py",
        "pusher/test_senders.py",
        "pusher/test_webhooks.py",
        "session/test_disconnects.py",
        "session/test_live_presence.py",
        "simulation/test_simulation.py",
        "simulation/test_stateful.py",
        "store/test_bit_flips.py",
        "store/test_erasure.py",
        "store/test_hot_copy.py",
        "store/test_model.py",
        "suite/test_checkers.py",
        "test_runner.py",
        "wire/test_fuzz.py",
    ),
    WEEKLY: (
        # These are exhaustive tables, of whose subjects CI runs other tests.
        "cli/test_silent_node.py",
        "cli/test_takeover_steps.py",
        "client/test_failover_table.py",
        "log/test_freeing_blocks.py",
        "log/test_freeing_space.py",
        # These spend minutes in other people's programs.
        "docs/test_any_backend.py",
        "docs/test_web_applications.py",
        "web/test_push_peers.py",
        # These test the tools that measure.
        "benchmarks/",
    ),
    DEFAULT: (  # the exceptions within slow directories
        "docs/test_engine.py",
        "docs/test_generators.py",
        "docs/test_settings.py",
        "docs/test_storage.py",
        "edge/test_edge_monitor.py",
        "edge/test_edge_settings.py",
        "web/test_bundle.py",
        "web/test_languages.py",
        "web/test_parity.py",
        "web/test_stores.py",
    ),
}
TIER_OF_PATH = {path: tier for tier, paths in _PATHS.items() for path in paths}
"""The longest path that matches a file applies. All other files are in the default tier."""
SHARED_CLUSTER = "test_every_part.py"
"""The only file of the default tier that starts nodes."""


def tier_of(file: Path) -> str:
    name = file.relative_to(TESTS).as_posix()
    matching = [path for path in TIER_OF_PATH if name.startswith(path)]
    return TIER_OF_PATH[max(matching, key=len)] if matching else DEFAULT


def runs(tier: str, file: Path) -> bool:
    """Whether ``tier`` runs the tests of ``file``."""
    return tier_of(file) in ((QUICK, DEFAULT) if tier == DEFAULT else (tier,))


def left_out(tier: str, directory: Path = TESTS) -> list[str]:
    """The directories and files that ``tier`` does not run. If it runs a few of a directory, that is "most of"."""
    names = []
    for path in sorted(directory.iterdir()):
        files = list(path.rglob("test_*.py")) if path.is_dir() else [path] if path.match("test_*.py") else []
        omitted = sum(not runs(tier, file) for file in files)
        name = path.relative_to(TESTS).as_posix()
        if omitted and path.is_file():
            names.append(name)
        elif 2 * omitted > len(files):
            names.append(f"{name}/" if omitted == len(files) else f"most of {name}/")
        elif omitted:
            names += left_out(tier, path)
    return names


def may_start_nodes(file: Path) -> bool:
    return not file.is_relative_to(TESTS) or tier_of(file) in (SLOW, WEEKLY) or file == TESTS / SHARED_CLUSTER


def starts_nodes(command: Sequence[str]) -> bool:
    """Whether ``command`` runs ``lanyinglog``, also through the fault suite's launcher, to start a node."""
    for position, word in enumerate(command):
        if Path(word).name in ("lanyinglog", "node_launcher.py"):
            arguments = command[position + 1 :]
            starts = {"demo", "dev", "node"} & set(arguments) or ("cluster", "start") in pairwise(arguments)
            return bool(starts) and not {"--check", "--help"} & set(arguments)
    return False
