"""The simulator is deterministic, catches planted defects, explains violations, and passes its regression seeds.

Fresh seeds are the job of the `simulate` stage, and of campaigns (docs/internals/simulation.md).
"""

from __future__ import annotations

import inspect
import json
import pickle
import random
from pathlib import Path

import pytest
from simulator import cli, self_check
from simulator.campaign import run_seed
from simulator.defects import DEFECTS
from simulator.history import History, Violation
from simulator.operator_run import CELLS
from simulator.plan import FAULTS, make_plan
from simulator.world import Outcome, simulate, simulate_plan

from lanyinglog.raft.engine_guard import Guard

TESTED_DEFECTS = [
    "acknowledges_appended",
    "admissions_stay_local",
    "answers_before_sync",
    "apply_raises",
    "base_forgets_deletes",
    "blames_equal_disk",
    "cleaner_keeps_purged_messages",
    "clock_in_apply",
    "commits_before_sync",
    "compaction_loses_kept_messages",
    "compaction_resurrects_purged_messages",
    "conditions_before_deduplication",
    "conditions_decided_too_early",
    "conditions_judge_copies_anew",
    "conditions_overlook_batches",
    "damage_reads_as_empty",
    "disk_error_ignored",
    "edges_serve_without_feed",
    "expiry_ignores_new_writes",
    "fires_twice",
    "hold_ignores_jobs",
    "hold_ignores_letters",
    "hold_never_ends",
    "hold_skips_a_job",
    "late_cancel_succeeds",
    "leader_counts_itself_early",
    "leads_without_disk",
    "level_comes_second",
    "level_raised_alone",
    "logs_removed_by_name",
    "merge_drops_a_posting",
    "mqtt_early_puback",
    "mqtt_early_pubcomp",
    "mqtt_early_pubrel",
    "mqtt_position_passes_unacknowledged",
    "no_deduplication",
    "no_pre_vote",
    "no_sync",
    "operator_begins_log_again",
    "operator_mixes_logs",
    "operator_reverts_unnoticed",
    "operator_sets_the_voters",
    "operator_splits_grown_log",
    "order_lost_at_election",
    "result_without_removal",
    "revoked_by_log_time",
    "rules_ignore_holds",
    "rules_lose_their_watermark",
    "rules_skip_in_silence",
    "rules_widest_decides",
    "seq_at_proposal",
    "slots_never_reclaimed",
    "term_not_persisted",
    "truncates_always",
    "vote_not_persisted",
    "votes_for_anyone",
    "watch_starts_late",
]
"""A sample. ``simulate --all-defects`` runs all."""
SEARCHED_SEEDS = 60
EVENTS = {"client retries", "subscriber fails over", "trim", "installation"}
NETWORK_FAULTS = {"message lost": "loss", "message repeated": "duplication", "message reordered": "reordering"}


def regressions(name: str) -> list[int]:
    lines = (Path(__file__).parent / "regressions" / name).read_text().splitlines()
    return [int(line.split()[0]) for line in lines if line and not line.startswith("#")]


def planned_faults(seed: int) -> set[str]:
    plan = make_plan(seed, random.Random(seed))
    return {*plan.rates, *(name for name, field in NETWORK_FAULTS.items() if getattr(plan, field))}


def test_every_kind_of_fault_takes_effect_and_is_survived() -> None:
    """Of 50 seeds, always runs the one that plans the most faults that have not taken effect yet."""
    missing = {*FAULTS, *NETWORK_FAULTS, *EVENTS, "message reset"}
    planned = {seed: planned_faults(seed) for seed in range(5_000, 5_050)}
    outcomes = []
    while missing and planned:
        seed = max(planned, key=lambda one: len(planned[one] & missing))
        del planned[seed]
        outcomes.append(run_seed(seed, None, conditions=False))
        missing -= outcomes[-1].faults.keys()
    assert [outcome.violation for outcome in outcomes if outcome.violation] == []
    assert missing == set()
    assert sum(outcome.acknowledged for outcome in outcomes) > 20 * len(outcomes), "too little was published"
    assert sum(outcome.elections for outcome in outcomes) > len(outcomes)


@pytest.mark.parametrize("seed", regressions("seeds.txt"))
def test_a_regression_seed_passes(seed: int) -> None:
    assert run_seed(seed, None, conditions=False).violation is None


@pytest.mark.parametrize("seed", regressions("seeds_with_conditions.txt"))
def test_a_regression_seed_with_conditions_passes(seed: int) -> None:
    assert run_seed(seed, None).violation is None


@pytest.mark.parametrize(
    ("run", "seed"),
    [
        pytest.param("slots", 8, id="a want crosses a delivery"),
        pytest.param("slots", 4270436338, id="a worker with free slots is asked for a job that it has begun"),
        pytest.param("stock", 2953275025, id="a snapshot is written while entries are applied"),
    ],
)
def test_a_regression_seed_of_a_further_run_passes(run: str, seed: int) -> None:
    assert run_seed(seed, None, run).violation is None


def test_a_seed_is_the_same_run_in_every_process() -> None:
    """These seeds include consumer groups on trio, and a restore."""
    assert self_check.check_determinism(7_003, 3) == 0


def on_trio(seed: int) -> Outcome:
    """Runs ``seed`` with the product's own loop and sessions, which few seeds do by themselves."""
    rng = random.Random(seed)
    plan = make_plan(seed, rng)
    plan.on_trio, plan.election_scenarios, plan.drift = True, False, 0.0
    plan.rates.pop("pause", None)
    return simulate_plan(plan, rng, digest=True)


def test_a_run_on_trio_passes_and_is_deterministic() -> None:
    outcomes = [on_trio(seed) for seed in range(3)]
    assert [outcome.violation for outcome in outcomes if outcome.violation] == []
    assert sum(outcome.acknowledged for outcome in outcomes) > 100
    assert on_trio(1).digest == outcomes[1].digest
    assert outcomes[1].digest != outcomes[2].digest, "different seeds have different digests"


def test_a_planted_defect_is_caught_on_trio_too() -> None:
    with DEFECTS["acknowledges_appended"].plant():
        violation = on_trio(0).violation
    assert violation is not None
    assert violation.rule == "P1 durable"


def test_a_seed_with_http_is_deterministic() -> None:
    """A node's own client is a producer, so its id must come from the seed, too."""
    first, second = (simulate(9_300_000_085, digest=True) for _ in range(2))
    assert "run with HTTP" in first.faults and first.violation is None
    assert first.digest == second.digest


def test_a_second_run_of_mqtt_clients_passes_and_is_deterministic() -> None:
    whole, second = simulate(11, digest=True), simulate(11, digest=True, only="mqtt")
    assert whole.violation is None and whole.digest.endswith(second.digest) and whole.digest != second.digest
    assert second.faults["mqtt delivery"] and second.faults["mqtt will"]


def test_runs_between_distant_nodes_pipeline_small_entries() -> None:
    outcomes = [simulate(seed, only="distant") for seed in (1187107527, 1187107535, 1187107555)]
    assert [outcome.violation for outcome in outcomes if outcome.violation] == []
    assert sum(outcome.faults.get("paced entry", 0) for outcome in outcomes) > 30


def test_a_crowded_run_of_mqtt_clients_has_joint_publishes() -> None:
    outcome = simulate(21, only="mqtt")
    assert outcome.violation is None and outcome.faults["mqtt joint publish"]


@pytest.mark.parametrize(("run", "event"), [("edges", "message from an edge"), ("logs", "log deleted")])
def test_a_run_with_edges_or_logs_passes_and_is_deterministic(run: str, event: str) -> None:
    first, second = (simulate(5, digest=True, only=run) for _ in range(2))
    assert first.violation is None
    assert first.faults[event] and first.digest == second.digest


def test_a_run_with_linearizable_reads_passes_and_is_deterministic() -> None:
    first, second = (simulate(7, digest=True, only="reads", conditions=False) for _ in range(2))
    assert first.violation is None and first.digest == second.digest
    assert first.faults.keys() >= {"linearizable read", "pause"}


def test_an_upgrade_with_repeated_keys_passes_and_is_deterministic() -> None:
    first, second = (simulate(4, digest=True, only="keys", conditions=False) for _ in range(2))
    assert first.violation is None and first.digest == second.digest
    assert first.faults.keys() >= {"upgrade", "key stored", "key repeated", "key reused"}


def test_an_upgrade_with_workers_that_stay_away_passes_and_is_deterministic() -> None:
    first, second = (simulate(4, digest=True, only="hold", conditions=False) for _ in range(2))
    assert first.violation is None and first.digest == second.digest
    assert first.faults.keys() >= {"upgrade", "worker away", "dead letters redriven", "trim"}


def test_a_run_with_conditions_and_transactions_passes_and_is_deterministic() -> None:
    first, second = (simulate(5, digest=True, conditions=True) for _ in range(2))
    assert first.violation is None and first.digest == second.digest
    assert first.faults["condition held"] and first.faults["conflict"] and first.faults["transaction refused"]


@pytest.mark.parametrize("seed", range(len(CELLS)), ids=lambda seed: " ".join(map(str, CELLS[seed])))
def test_an_operators_mistake_has_its_verdict(seed: int) -> None:
    assert run_seed(seed, None, "operator").violation is None


@pytest.mark.parametrize("name", TESTED_DEFECTS)
def test_a_planted_defect_is_caught(name: str) -> None:
    search = self_check.search_defect(name, first=0, count=SEARCHED_SEEDS)
    assert search.found_by is not None, search.verdict()


def test_a_defect_is_removed_after_its_run() -> None:
    before = {(where, name): vars(where).get(name) for each in DEFECTS.values() for where, name, _ in each.changes()}
    for each in DEFECTS.values():
        with each.plant():
            pass
    assert {(where, name): vars(where).get(name) for where, name in before} == before
    assert Guard._gate.__module__ == "lanyinglog.raft.engine_guard"


def test_there_are_enough_defects_of_both_kinds() -> None:
    audit = [each for each in DEFECTS.values() if each.audit]
    assert len(DEFECTS) >= 25
    assert len(DEFECTS) - len(audit) >= 10
    numbers = {number for each in audit for number in each.audit.split(", ")}
    assert numbers >= {"1", "4", "7", "8", "9", "10", "12", "15", "16", "18", "19", "21", "22", "23", "27"}


def test_a_violation_prints_its_seed_rule_history_and_replay_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["--from-seed", "0", "--seeds", "3", "--defect", "acknowledges_appended"]) == 1
    out = capsys.readouterr().out
    assert out.startswith("seed 0\n")
    assert "seed 0: P1 durable: " in out
    assert "replay: python jepsen-style simulate --from-seed 0 --seeds 1 --defect acknowledges_appended" in out
    assert "acknowledges_appended: caught after 1 seeds" in out
    assert json.loads(out.splitlines()[-1])["failing_seeds"] == [0]


def test_a_campaign_ends_with_a_json_summary(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["--from-seed", "1", "--seeds", "3"]) == 0
    summary = json.loads(capsys.readouterr().out.splitlines()[-1])
    assert (summary["first_seed"], summary["seeds"], summary["violations"]) == (1, 3, 0)


def test_an_unknown_defect_is_a_usage_error() -> None:
    assert cli.main(["--defect", "none_of_that_name"]) == 2


def test_an_explanation_keeps_what_concerns_the_violation_and_the_faults() -> None:
    history = History()
    history.record(0.1, "fault", "kill", "n1")
    history.record(0.2, "write", ("node", "n1"), ("entry", 7))
    history.record(0.3, "write", ("node", "n1"), ("entry", 8))
    lines = history.explain(Violation("rule", "words", ("entry", 7)))
    assert [("kill" in line, "entry=7" in line, "entry=8" in line) for line in lines[1:]] == [
        (True, False, False),
        (False, True, False),
    ]


def test_a_violation_survives_pickling():
    """Otherwise the summary of a campaign with several processes would wait for it forever."""
    broken = Violation("P1 durable", "an acknowledged batch is gone", ("entry", 7), ("client", "p1"))
    again = pickle.loads(pickle.dumps(broken))
    assert (again.rule, again.detail, again.about) == (broken.rule, broken.detail, broken.about)
    assert str(again) == str(broken)


def test_a_planted_function_takes_the_arguments_of_the_one_that_it_replaces() -> None:
    """This finds an outdated signature without a run, also outside `TESTED_DEFECTS`."""
    for name, defect in DEFECTS.items():
        for owner, attribute, planted in defect.changes():
            original = inspect.getattr_static(owner, attribute, None)
            if inspect.isfunction(original) and inspect.isfunction(planted):
                parameters = inspect.signature(original).parameters.values()
                positional = [one for one in parameters if one.kind <= one.POSITIONAL_OR_KEYWORD]
                keywords = {one.name: one for one in parameters if one.kind is one.KEYWORD_ONLY}
                try:
                    inspect.signature(planted).bind(*positional, **keywords)
                except TypeError as error:
                    pytest.fail(f"{name}: {attribute}: {error}")


def test_a_batch_that_its_producer_gave_up_may_be_stored_after_later_ones() -> None:
    """An edge had forwarded it on a connection that stalled. docs/guarantees.md states this limit of P5."""
    assert simulate(40, only="edges", conditions=False).violation is None
