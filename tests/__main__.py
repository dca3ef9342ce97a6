"""``python3 tests``: the tests, on a machine that has only Python.

    python3 tests --quick    ruff, and the tests of the formats, of Raft and of the state machine: for each edit
    python3 tests            also types, fresh seeds, every part of the product, and a short run of real faults
    python3 tests --slow     all that `python3 tests` leaves out
    python3 tests --slow=PART    a third of that: cli, others or checks

``support/tiers.py`` says which tests belong to each. Other arguments are passed to pytest, and then nothing else runs.

A run ends with the reasons for what was skipped, and how to get those tests to run (``support/prerequisites.py``).
If the variable TESTS_MAY_LACK is set, as in ``.ci/run``, a skip fails the run unless its reason names one of its lines.

Everything random prints its seed. ``python3 tests --hypothesis-seed=N`` repeats a run of the tests, and ``python3
jepsen-style simulate --from-seed N --seeds 1`` a simulated cluster.
"""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# The interpreter puts tests/ first, but the import below begins at the root.
sys.path.insert(0, str(ROOT))

from support import tiers  # noqa: E402
from support.tiers import DEFAULT, QUICK, SLOW  # noqa: E402

from lanyinglog.cli import checkout  # noqa: E402

SIMULATED_S = 20
WORKERS_PER_CORE, WORKERS_MAX = 2, 8
"""There are more pytest workers than cores, because tests of real processes wait about half of the time."""
TIER_S_MAX = {QUICK: 600.0, DEFAULT: 1_500.0, SLOW: 4_200.0}
"""A stage that still runs then hangs, and is ended with everything it started. CI allows each part 90 minutes."""
SLOW_PARTS = ("cli", "others", "checks")
TIER_OF_FLAG = {"--quick": QUICK, "--slow": SLOW} | {f"--slow={part}": SLOW for part in SLOW_PARTS}
LEFT_OUT = {
    QUICK: "`python3 tests` and `python3 tests --slow` run: mypy, fresh seeds, the site, checks, faults",
    DEFAULT: "`python3 tests --slow` runs: the manual's site, jepsen-style's checks",
    SLOW: "`python3 tests` runs: ruff, mypy, fresh seeds, faults",
}
SLOWEST_FILES = 10
END_S_MAX = 60.0
POLL_S = 0.2
LAST_LINES, LAST_LINE_CHARS = 40, 400
"""How much of a failed stage's output is shown again at the end."""
SKIPPED_LINE = re.compile(r"^  skipped: \S+, which (.+)$", re.MULTILINE)
"""How ``jepsen-style`` reports a fault or a check that this machine can't run."""


def phases(tier: str, report: Path) -> list[dict[str, list[str]]]:
    """The phases in order. Each maps its stages, which run concurrently, to arguments for this interpreter."""
    workers = min(WORKERS_PER_CORE * (os.cpu_count() or 1), WORKERS_MAX)
    pytest = ["-m", "pytest", f"--tier={tier}"]
    tests = _seeded([*pytest, f"--numprocesses={workers}", "--dist=loadfile", "--no-loadscope-reorder"])
    ruff = {"format": ["-m", "ruff", "format", "--check", "."], "lint": ["-m", "ruff", "check", "."]}
    # Compiles the tests once, or each worker would. The selection only shortens the output.
    collection = [*pytest, "--collect-only", "-q", "-k", "test_layers" if tier == DEFAULT else "test_platforms"]
    if tier == QUICK:
        return [ruff, {"tests": tests}]
    if tier == DEFAULT:
        simulation = ["jepsen-style", "simulate", "--seconds", str(SIMULATED_S), "--jobs", "2"]
        return [
            {**ruff, "types": ["-m", "mypy"], "simulation": simulation, "collection": collection},
            {"tests": tests},
            # The faults' load would threaten the timeouts of other stages.
            {"faults": ["jepsen-style", "run", "--preset", "smoke", "--report", str(report)]},
        ]
    return [
        {
            "site": ["docs", "--build-only", "--output", str(report / "site")],
            "collection": collection,
            # These tests also run on old releases, which can't reserve ports. No other stage of this phase uses any.
            "compatibility": [*pytest, "tests/compatibility"],
        },
        {"tests": [*tests, "--ignore=tests/compatibility"]},
        # The checks measure recovery times, so they run alone.
        {"checks": ["jepsen-style", "check", "--quick"]},
    ]


def part_phases(part: str, report: Path) -> list[dict[str, list[str]]]:
    """The `phases` of one of `SLOW_PARTS`. Together they are the slow tier."""
    first, tests, checks = phases(SLOW, report)
    return {
        "cli": [{"tests": [*tests["tests"], "tests/cli"]}],
        "others": [first, tests | {"tests": [*tests["tests"], "--ignore=tests/cli"]}],
        "checks": [checks],
    }[part]


def main(arguments: list[str]) -> int:
    """Runs what ``arguments`` ask for. Returns 0 if all of it passed."""
    checkout.ensure([__file__, *arguments], extra="test")
    os.chdir(ROOT)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each of several hundred nodes would compile the package
    # Programs that a shell starts in the background ignore Ctrl-C, and some tests need it.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    chosen = [TIER_OF_FLAG[argument] for argument in arguments if argument in TIER_OF_FLAG]
    others = [argument for argument in arguments if argument not in TIER_OF_FLAG]
    if len(chosen) > 1:
        sys.exit("give either --quick or --slow")
    part = next((one.removeprefix("--slow=") for one in arguments if one.startswith("--slow=")), None)
    if part is not None and others:
        sys.exit(f"--slow=PART takes one of {', '.join(SLOW_PARTS)}, and no other argument")
    with tempfile.TemporaryDirectory(prefix="lanyinglog-notes-") as directory:
        notes = Path(directory)
        os.environ["TESTS_NOTES"] = directory  # conftest.py adds lines to these files
        (notes / "skipped").touch()
        (notes / "durations").touch()
        if others:
            return _run_pytest([*(f"--tier={tier}" for tier in chosen), *others], notes)
        return _run_tier(chosen[0] if chosen else DEFAULT, part, notes)


def _run_pytest(arguments: list[str], notes: Path) -> int:
    command = ["-m", "pytest", *_seeded(arguments)]
    print(f"== tests: python {' '.join(command)}", flush=True)
    code = subprocess.call([sys.executable, *command])
    return 0 if _report_skips(notes) and code == 0 else 1


def _run_tier(tier: str, part: str | None, notes: Path) -> int:
    report = Path(tempfile.mkdtemp(prefix="lanyinglog-faults-"))
    began = time.monotonic()
    remaining, failed = part_phases(part, report) if part else phases(tier, report), {}
    while remaining and not failed:
        phase = remaining.pop(0)
        failed = _run_phase(phase, notes / "skipped", deadline=began + TIER_S_MAX[tier])
    if "faults" not in failed:
        shutil.rmtree(report, ignore_errors=True)
    _show_slowest(notes)
    left_out = f"== left out, which {LEFT_OUT[tier]}, and in tests/: {', '.join(tiers.left_out(tier))}"
    print(textwrap.fill(left_out, width=120, subsequent_indent="   ", break_on_hyphens=False))
    if part:
        print(f"== also left out: {', '.join(f'--slow={other}' for other in SLOW_PARTS if other != part)}")
    failures = [*failed] if _report_skips(notes) else [*failed, "skips"]
    for name, lines in failed.items():  # once more, because thousands of lines may have come since
        print(f"== {name} ended with", *lines, sep="\n   ")
        print(f"== to repeat only {name}: {shlex.join([os.path.relpath(sys.executable), *phase[name]])}")
    if remaining:
        print(f"== not run: {', '.join(name for later in remaining for name in later)}")
    print(f"failed: {', '.join(failures)}" if failures else f"passed in {time.monotonic() - began:.0f} s", flush=True)
    return 1 if failures else 0


def _show_slowest(notes: Path) -> None:
    seconds_of: Counter[str] = Counter()
    for line in (notes / "durations").read_text().splitlines():
        seconds, file = line.split(maxsplit=1)
        seconds_of[file] += float(seconds)
    if seconds_of:
        print("== slowest files")
    for file, seconds in seconds_of.most_common(SLOWEST_FILES):
        print(f"{seconds:7.1f} s  {file}")


def _report_skips(notes: Path) -> bool:
    """Shows what was skipped. Returns whether TESTS_MAY_LACK allows all of it."""
    from support import prerequisites  # not before `checkout.ensure`

    reasons = (notes / "skipped").read_text().splitlines()
    for line in prerequisites.summary(reasons):
        print(line, flush=True)
    if "TESTS_MAY_LACK" not in os.environ:
        return True
    may_lack = set(os.environ["TESTS_MAY_LACK"].splitlines())
    forbidden = [reason for reason in dict.fromkeys(reasons) if may_lack.isdisjoint(prerequisites.named_in(reason))]
    for reason in forbidden:
        print(f"== may not be skipped on this machine: {reason}", flush=True)
    return not forbidden


def _seeded(arguments: list[str]) -> list[str]:
    """``arguments`` of pytest with a fresh seed, unless they name one."""
    if any(argument.startswith("--hypothesis-seed") for argument in arguments):
        return arguments
    return [*arguments, f"--hypothesis-seed={secrets.randbelow(2**32)}"]


def _run_phase(commands: dict[str, list[str]], skipped: Path, *, deadline: float) -> dict[str, list[str]]:
    """Runs stages concurrently, and shows their output one after another. Returns the last lines of failed ones, and
    adds the reasons for what they skipped to ``skipped``."""
    failed = {}
    with contextlib.ExitStack() as stack:
        began = time.monotonic()
        stages = {name: stack.enter_context(_Stage(command)) for name, command in commands.items()}
        for name, stage in stages.items():
            print(f"== {name}: python {' '.join(commands[name])}", flush=True)
            passed = stage.follow(deadline)
            print(f"   {'ok' if passed else 'FAILED'} after {time.monotonic() - began:.1f} s", flush=True)
            with skipped.open("a") as reasons:
                reasons.writelines(f"{reason}\n" for reason in SKIPPED_LINE.findall(stage.output))
            if not passed:
                failed[name] = stage.last_lines()
    return failed


class _Stage:
    """A running stage. Its output goes to a file, so it never waits for a reader."""

    def __init__(self, command: list[str]) -> None:
        self._file = tempfile.TemporaryFile("a+b")  # noqa: SIM115
        self._shown = bytearray()
        self._process = subprocess.Popen(
            [sys.executable, *command], stdin=subprocess.DEVNULL, stdout=self._file, stderr=self._file
        )

    def __enter__(self) -> _Stage:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(5.0)  # after Ctrl-C on a terminal, it is already cleaning up
        self._interrupt()
        self._file.close()

    def follow(self, deadline: float) -> bool:
        """Shows the output until the stage ends, or ends it at ``deadline``. Returns whether it passed."""
        while self._process.poll() is None and time.monotonic() < deadline:
            self._show()
            time.sleep(POLL_S)
        code = self._process.poll()
        self._interrupt()
        self._show()
        if code is None:
            print("   ended at its time limit", flush=True)
        return code == 0

    @property
    def output(self) -> str:
        return self._shown.decode(errors="replace")

    def last_lines(self) -> list[str]:
        """The last lines of output, each cut off after some hundred characters."""
        return [line[:LAST_LINE_CHARS] for line in self.output.splitlines()[-LAST_LINES:]]

    def _show(self) -> None:
        while new := os.pread(self._file.fileno(), 1 << 16, len(self._shown)):
            self._shown += new
            sys.stdout.buffer.write(new)
            sys.stdout.buffer.flush()

    def _interrupt(self) -> None:
        """Interrupts a running stage as Ctrl-C would, so that it can clean up. Then kills what is left."""
        import psutil  # not before `checkout.ensure`

        if self._process.poll() is not None:
            return
        stage = psutil.Process(self._process.pid)  # it exists, because nobody has waited for it yet
        family = set(stage.children(recursive=True))  # they can't be found after their parent has ended
        self._process.send_signal(signal.SIGINT)
        try:
            self._process.wait(END_S_MAX)
        except subprocess.TimeoutExpired:
            family.update(stage.children(recursive=True))
            self._process.kill()
            self._process.wait()
        for process in family:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
