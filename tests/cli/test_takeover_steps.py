"""A takeover of 2 + 2 real nodes keeps each acknowledged message, wherever it is interrupted or the old site returns.

Each survivor is ahead in another log, so the command has all of its steps.
"""

import shutil
from itertools import count

import pytest
from cli.sites import Sites
from support.waiting import until

from lanyinglog.cli.commands import takeover as command
from lanyinglog.cli.recovery import takeover
from lanyinglog.cli.terminal import output
from lanyinglog.errors import LanyingError

TOPICS = {"main": "orders", "quotes": "q.eur"}
STEPS = {
    # step: the call that begins it, which of those calls it is, and whether n4 is fenced by then
    "ask": (command, "find_survivors", 1, False),
    "confirm": (output, "confirm", 1, False),
    "fence": (command, "find_survivors", 3, False),
    "mark": (takeover, "write_marker", 1, True),
    "fetch": (takeover, "_merge", 1, True),
    "change quotes": (takeover, "_append", 1, True),
    "change main": (takeover, "_append", 2, True),
    "unmark": (takeover, "remove_marker", 1, True),
    "start": (output, "print_json", 1, True),
}


class Interrupted(Exception):
    pass


def publish(sites, text, timeout_s=60):
    """Returns the topics in which ``text`` was acknowledged."""
    return [one for one in TOPICS.values() if sites.run(f"publish {one} {text} --timeout {timeout_s}").code == 0]


def put_back(source, target):
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("reserve*"))


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    saved = tmp_path_factory.mktemp("sites")
    with Sites(saved / "prod", 4) as sites:
        sites.found()
        assert len(publish(sites, "first")) == 2
        assert sites.run("status --wait 60").code == 0
        sites.kill("n3")
        assert sites.run("publish orders last --timeout 60").code == 0
        sites.kill("n4", "n1", "n2")
        for name, node in sites.nodes.items():
            put_back(node.data, saved / name)
        sites.start("n1", "n2", "n3")
        assert sites.run("publish q.eur last --timeout 60").code == 0
        sites.kill("n1", "n2", "n3")
        for name, node in sites.nodes.items():
            put_back(node.data / "quotes", saved / name / "quotes")
        yield sites, saved


@pytest.fixture
def sites(stopped):
    """All nodes are stopped. The last message is missing in ``main`` on n3, and in ``quotes`` on n4."""
    sites, saved = stopped
    for name, node in sites.nodes.items():
        put_back(saved / name, node.data)
    yield sites
    sites.kill(*sites.running)


def take_over(sites, step=None, before=None):
    """Runs the command on n3, and calls ``before`` as ``step`` begins. Returns how the command ended."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(output, "confirm", lambda question: None)
        if step is not None:
            module, name, number, _ = STEPS[step]
            original, calls = getattr(module, name), count(1)

            def call(*arguments, **options):
                if next(calls) == number:
                    before()
                return original(*arguments, **options)

            patch.setattr(module, name, call)
        try:
            command.takeover.callback(sites.nodes["n3"].config_file, False, (), False, 60.0, "json")
        except Interrupted:
            return "interrupted"
        except LanyingError as error:
            return error.message
    return "done"


def interrupt():
    raise Interrupted


def assert_has(sites, *texts):
    for topic in TOPICS.values():
        rows = sites.run(f"subscribe {topic} --from first --until last --timeout 60", "n3").rows
        assert [row["payload"] for row in rows] == ["first", "last", *texts]


@pytest.mark.parametrize(
    ("step", "is_interrupted"),
    # An interruption before the fence leaves the state of "ask", and one at the end that of "start".
    [*((step, False) for step in STEPS), *((step, True) for step in list(STEPS)[3:-1])],
)
def test_nothing_acknowledged_is_lost_if_the_old_site_returns_before(sites, step, is_interrupted):
    is_fenced = STEPS[step][-1]

    def old_site_returns():
        sites.start("n1", "n2")
        if is_fenced:
            assert not publish(sites, "meanwhile", timeout_s=1)
        else:
            assert len(publish(sites, "meanwhile")) == 2

    sites.start("n4")
    if is_interrupted:
        assert take_over(sites, step, interrupt) == "interrupted"
        if step == "mark":  # the fence is on disk
            sites.kill("n4")
            sites.start("n4")
        old_site_returns()
        outcome = take_over(sites)
    else:
        outcome = take_over(sites, step, old_site_returns)
    sites.start("n3")
    if is_fenced and (step, is_interrupted) != ("mark", True):
        assert outcome == "done"
        until(lambda: [sites.running[name].poll() for name in ("n1", "n2", "n4")] == [0, 0, 0])
    else:
        assert any(why in outcome for why in ("leads the log", "a majority of the voters", "n4 has more"))
        sites.kill("n1")  # so a write needs n4, whose fence must have ended
    assert len(publish(sites, "after")) == 2
    assert_has(sites, *["meanwhile"] * (not is_fenced), "after")


def test_a_takeover_that_is_interrupted_at_each_step_in_turn_completes(sites):
    sites.start("n4")
    for step in STEPS:
        assert take_over(sites, step, interrupt) == "interrupted", step
    sites.start("n3")
    assert_has(sites)


def test_it_refuses_while_a_start_would_give_a_quorum(sites):
    sites.start("n2", "n4")
    assert "n2, n3, n4 are alive" in take_over(sites)


def test_a_second_takeover_is_refused_and_if_forced_is_reported(sites):
    sites.start("n4")
    assert take_over(sites) == "done"
    said = sites.run("doctor --timeout 60", "n4").out
    assert b"n3 has begun a takeover, and has fenced n4" in said and b"start n3;" in said
    sites.kill("n4")
    second = f"takeover --config {sites.nodes['n4'].config_file} --yes"
    assert "n3 has begun a takeover too" in sites.run(second).err
    assert sites.run(f"{second} --others-are-off").code == 0
    sites.start("n3", "n4")
    for name in ("n3", "n4"):
        assert sites.run(f"publish orders {name} --timeout 60", name).code == 0
    waited, doctor = sites.run("status --wait 1", "n3", "n4"), sites.run("doctor", "n3", "n4")
    assert waited.code == 3 and "has split" in waited.err
    assert doctor.code == 4 and b"has split" in doctor.out
