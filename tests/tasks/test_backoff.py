"""The pauses of a backoff."""

from lanyinglog.tasks.backoff import Backoff


def test_the_pause_doubles_up_to_its_limit_until_a_reset():
    backoff = Backoff(1, 5)
    assert [backoff.next_s() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert [backoff.next_s() for _ in range(2)] == [1, 2]


def test_jitter_shortens_each_pause_by_up_to_half():
    backoff = Backoff(4, 4, jitter=True)
    pauses = {backoff.next_s() for _ in range(100)}
    assert len(pauses) > 1
    assert 2 <= min(pauses) <= max(pauses) <= 4
