"""The rules of ``support/``, and its way to wait."""

import re
from pathlib import Path

import pytest
from support.waiting import until, until_in_trio

TESTS = Path(__file__).parent
RUNS_TESTS_AGAIN = "windows/in_wine.py"


def test_no_test_file_imports_another():
    """What two of them need belongs in ``support/``."""
    offenders = set()
    for file in TESTS.rglob("*.py"):
        for statement in re.findall(
            r"^\s*((?:from|import) [\w., ]*\btest_\w+[\w., ]*)", file.read_text(), re.MULTILINE
        ):
            offenders.add((file.relative_to(TESTS).as_posix(), statement))
    assert {name for name, _ in offenders} == {RUNS_TESTS_AGAIN}, offenders


def test_until_returns_the_first_value_that_holds():
    values = iter([OSError(), 1, 2, 3])

    def read():
        value = next(values)
        if isinstance(value, OSError):
            raise value
        return value

    assert until(read, lambda value: value > 1, despite=(OSError,), poll_s=0) == 2


def test_until_says_what_it_waited_for_and_what_it_saw():
    with pytest.raises(AssertionError, match=r"(?s)in vain for: .*len\(\"abc\"\).*the last value was 3"):
        until(lambda: len("abc"), lambda length: length > 3, within_s=0)


@pytest.mark.trio
async def test_until_in_trio_awaits_a_read_and_gives_up(autojump_clock):
    async def read():
        return "starting"

    assert await until_in_trio(read) == "starting"
    with pytest.raises(AssertionError, match="the last value was 'starting'"):
        await until_in_trio(read, lambda state: state == "serving")
