"""Calls from a parent process to its child, with both ends in this process."""

import os

import pytest
import trio

from lanyinglog.errors import Unavailable
from lanyinglog.process.child_calls import ChildChannel, answer_parent

pytestmark = pytest.mark.trio


def child_of(nursery, handlers):
    channel = ChildChannel()
    nursery.start_soon(answer_parent, os.dup(channel.child_fd), handlers)
    channel.started()
    return channel


async def echo(value):
    return value


async def test_a_large_value_goes_both_ways_and_the_child_returns_when_its_parent_closes(autojump_clock):
    async with trio.open_nursery() as nursery:
        channel = child_of(nursery, {"echo": echo})
        assert await channel.call("echo", value="é" * 1_000_000) == "é" * 1_000_000
        channel.close()
    with pytest.raises(Unavailable, match="has exited"):
        await channel.call("echo", value=1)


async def test_calls_to_a_frozen_child_do_not_pile_up_and_its_late_reply_answers_no_other(autojump_clock):
    thawed, calls = trio.Event(), []

    async def slow(value):
        calls.append(value)
        await thawed.wait()
        return value

    async with trio.open_nursery() as nursery:
        channel = child_of(nursery, {"slow": slow})
        for value in (1, 2, 3):
            with pytest.raises(Unavailable, match="did not answer"):
                await channel.call("slow", value=value)
        thawed.set()
        assert await channel.call("slow", value=4) == 4
        channel.close()
    assert calls == [1, 4]


async def test_a_failing_or_missing_handler_fails_only_its_call(autojump_clock):
    async with trio.open_nursery() as nursery:
        channel = child_of(nursery, {"echo": echo})
        with pytest.raises(Unavailable, match="TypeError"):
            await channel.call("echo")
        with pytest.raises(Unavailable, match="starting"):
            await channel.call("later")
        assert await channel.call("echo", value=[1]) == [1]
        channel.close()
