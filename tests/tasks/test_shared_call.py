"""Each request takes a second of virtual time, and returns when it began."""

import pytest
import trio

from lanyinglog.tasks.shared_call import SharedCall

NEVER = 1_000
CASES = {
    # Each caller is when it arrives and when it gives up. None is the answer of one that has given up.
    "callers during a request share the next": ([(0, NEVER), (0.2, NEVER), (0.4, NEVER)], [0, 1, 1]),
    "a caller during the second request needs a third": ([(0, NEVER), (0.2, NEVER), (1.5, NEVER)], [0, 1, 2]),
    "a later caller gets no old result": ([(0, NEVER), (5, NEVER)], [0, 5]),
    "another takes over from a cancelled caller": ([(0, 0.5), (0.2, NEVER), (0.4, NEVER)], [None, 0.5, 0.5]),
    "a cancelled waiter changes nothing": ([(0, NEVER), (0.2, 0.5), (0.4, NEVER)], [0, None, 1]),
}


async def slow_request():
    began = trio.current_time()
    await trio.sleep(1)
    return began


@pytest.mark.trio
@pytest.mark.parametrize(("callers", "expected"), CASES.values(), ids=CASES)
async def test_an_answer_is_from_a_request_that_began_after_the_call(callers, expected, autojump_clock):
    shared = SharedCall(slow_request)
    answers = [None] * len(callers)

    async def call(index, arrives_at, gives_up_at):
        await trio.sleep_until(arrives_at)
        with trio.move_on_at(gives_up_at):
            answers[index] = await shared.call()

    async with trio.open_nursery() as nursery:
        for index, caller in enumerate(callers):
            nursery.start_soon(call, index, *caller)
    assert answers == expected


@pytest.mark.trio
async def test_a_failed_request_answers_nobody():
    outcomes = iter([OSError("no leader"), 7])

    async def request():
        outcome = next(outcomes)
        if isinstance(outcome, OSError):
            raise outcome
        return outcome

    shared = SharedCall(request)
    with pytest.raises(OSError, match="no leader"):
        await shared.call()
    assert await shared.call() == 7
