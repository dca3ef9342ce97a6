"""``python3 tests``: the tests, on a machine that has only Python.

    python3 tests --quick    ruff, and the tests of the formats, of Raft and of the state machine: for each edit
    python3 tests            also types, the simulator, every part of the product, and a short run of real faults
    python3 tests --slow     the rest of what CI runs for each change, and fresh seeds
    python3 tests --weekly   the checks, planted defects and tests that CI omits
    python3 tests --long     hours of faults and seeds, and other platforms
    python3 tests --slow=PART    one part of a tier, also of --weekly and --long (``support/phases.py``)

``support/tiers.py`` says which tests belong to each. Other arguments are passed to pytest, and then nothing else runs.

A run ends with the reasons for what was skipped, and how to get those tests to run (``support/prerequisites.py``).
If the variable TESTS_MAY_LACK is set, as in ``.ci/run``, a skip fails the run unless its reason names one of its lines.

The seeds of the first two commands are fixed, and all others are printed.
``python3 tests --hypothesis-seed=N`` repeats a run of the tests, and ``python3
jepsen-style simulate --from-seed N --seeds 1`` a simulated cluster.
"""

from __future__ import annotations

import contextlib
import os
import re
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
from support.phases import PARTS, part_phases, phases, seeded  # noqa: E402
from support.tiers import DEFAULT, LONG, QUICK, SLOW, WEEKLY  # noqa: E402

from lanyinglog.cli import checkout  # noqa: E402

SILENT_S_MAX = {QUICK: 900.0, DEFAULT: 900.0, SLOW: 1_800.0, WEEKLY: 3_600.0, LONG: 7_200.0}
"""A stage that prints nothing for so long hangs, and is ended with all that it started. Each test and check prints."""
TIER_OF_FLAG = {f"--{tier}": tier for tier in (QUICK, SLOW, WEEKLY, LONG)}
LEFT_OUT = {
    QUICK: "the other tiers run: mypy, the simulator, the site, checks, faults",
    DEFAULT: "--slow and --weekly run: fresh seeds, rarer faults, the manual's site, jepsen-style's checks",
    SLOW: "`python3 tests` and --weekly run: ruff, mypy, long checks, most planted defects",
}
SLOWEST_FILES = 10
END_S_MAX = 60.0
POLL_S = 0.2
LAST_LINES, LAST_LINE_CHARS = 40, 400
"""How much of a failed stage's output is shown again at the end."""
SKIPPED_LINE = re.compile(r"^  skipped: \S+, which (.+)$", re.MULTILINE)
"""How ``jepsen-style`` reports a fault or a check that this machine can't run."""


def main(arguments: list[str]) -> int:
    """Runs what ``arguments`` ask for. Returns 0 if all of it passed."""
    checkout.ensure([__file__, *arguments], extra="test")
    os.chdir(ROOT)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each of several hundred nodes would compile the package
    # Programs that a shell starts in the background ignore Ctrl-C, and some tests need it.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    flags = [argument for argument in arguments if argument.partition("=")[0] in TIER_OF_FLAG]
    others = [argument for argument in arguments if argument not in flags]
    tier, part = _tier_and_part(flags)
    if others and (part or tier == LONG):
        sys.exit(f"{flags[0]} takes no other argument")
    with tempfile.TemporaryDirectory(prefix="lanyinglog-notes-") as directory:
        notes = Path(directory)
        os.environ["TESTS_NOTES"] = directory  # conftest.py adds lines to these files
        (notes / "skipped").touch()
        (notes / "durations").touch()
        if not others:
            return _run_tier(tier, part, notes)
        if flags:
            others.insert(0, f"--tier={tier}")
        return _run_pytest(others, notes)


def _tier_and_part(flags: list[str]) -> tuple[str, str]:
    if not flags:
        return DEFAULT, ""
    if len(flags) > 1:
        sys.exit(f"give only one of {', '.join(TIER_OF_FLAG)}")
    flag, _, part = flags[0].partition("=")
    tier = TIER_OF_FLAG[flag]
    parts = PARTS.get(tier, ())
    if part and part not in parts:
        sys.exit(f"{flag} has no part {part}; its parts are: {', '.join(parts) or 'none'}")
    return tier, part


def _run_pytest(arguments: list[str], notes: Path) -> int:
    command = ["-m", "pytest", *seeded(arguments)]
    print(f"== tests: python {' '.join(command)}", flush=True)
    code = subprocess.call([sys.executable, *command])
    return 0 if _report_skips(notes) and code == 0 else 1


def _run_tier(tier: str, part: str, notes: Path) -> int:
    report = Path(tempfile.mkdtemp(prefix="lanyinglog-faults-"))
    began = time.monotonic()
    if part:
        remaining = part_phases(tier, part, report)
    else:
        remaining = phases(tier, report)
    commands = {name: command for phase in remaining for name, command in phase.items()}
    failed: dict[str, list[str]] = {}
    is_scheduled = tier in (WEEKLY, LONG)  # nobody waits for it, so it reports all failures
    while remaining and (is_scheduled or not failed):
        failed |= _run_phase(remaining.pop(0), notes / "skipped", silent_s_max=SILENT_S_MAX[tier])
    if failed.keys().isdisjoint({"faults", "compaction", "real-defects"}):
        shutil.rmtree(report, ignore_errors=True)
    _show_slowest(notes)
    if not is_scheduled:
        left_out = f"== left out, which {LEFT_OUT[tier]}, and in tests/: {', '.join(tiers.left_out(tier))}"
        print(textwrap.fill(left_out, width=120, subsequent_indent="   ", break_on_hyphens=False))
    if part:
        print(f"== also left out: {', '.join(f'--{tier}={other}' for other in PARTS[tier] if other != part)}")
    failures = [*failed] if _report_skips(notes) else [*failed, "skips"]
    for name, lines in failed.items():  # once more, because thousands of lines may have come since
        print(f"== {name} ended with", *lines, sep="\n   ")
        print(f"== to repeat only {name}: {shlex.join([os.path.relpath(sys.executable), *commands[name]])}")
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


def _run_phase(commands: dict[str, list[str]], skipped: Path, *, silent_s_max: float) -> dict[str, list[str]]:
    """Runs stages concurrently, and shows their output one after another. Returns the last lines of failed ones, and
    adds the reasons for what they skipped to ``skipped``."""
    failed = {}
    with contextlib.ExitStack() as stack:
        began = time.monotonic()
        stages = {name: stack.enter_context(_Stage(command)) for name, command in commands.items()}
        for name, stage in stages.items():
            print(f"== {name}: python {' '.join(commands[name])}", flush=True)
            passed = stage.follow(silent_s_max)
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
            [sys.executable, "-u", *command], stdin=subprocess.DEVNULL, stdout=self._file, stderr=self._file
        )

    def __enter__(self) -> _Stage:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(5.0)  # after Ctrl-C on a terminal, it is already cleaning up
        self._interrupt()
        self._file.close()

    def follow(self, silent_s_max: float) -> bool:
        """Shows the output until the stage ends, or ends it after ``silent_s_max`` without any. True if it passed."""
        deadline = time.monotonic() + silent_s_max
        while self._process.poll() is None and time.monotonic() < deadline:
            time.sleep(POLL_S)
            if self._show():
                deadline = time.monotonic() + silent_s_max
        code = self._process.poll()
        self._interrupt()
        self._show()
        if code is None:
            print(f"   ended, because it has printed nothing for {silent_s_max:.0f} s", flush=True)
        return code == 0

    @property
    def output(self) -> str:
        return self._shown.decode(errors="replace")

    def last_lines(self) -> list[str]:
        """The last lines of output, each cut off after some hundred characters."""
        return [line[:LAST_LINE_CHARS] for line in self.output.splitlines()[-LAST_LINES:]]

    def _show(self) -> bool:
        """Returns whether there was new output."""
        shown_before = len(self._shown)
        while new := os.pread(self._file.fileno(), 1 << 16, len(self._shown)):
            self._shown += new
            sys.stdout.buffer.write(new)
            sys.stdout.buffer.flush()
        return len(self._shown) > shown_before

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
