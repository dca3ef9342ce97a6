"""A repeated event is logged once a minute, and no number of different ones fills the log."""

from lanyinglog.log_throttle import KEYS_MAX, LOG_INTERVAL_S, LogLimiter


def test_a_line_has_the_number_of_events_since_the_last():
    limiter = LogLimiter()
    counts = [limiter.due(second) for second in range(int(LOG_INTERVAL_S) + 1)]
    assert counts == [1, *[0] * int(LOG_INTERVAL_S - 1), LOG_INTERVAL_S]


def test_keys_beyond_the_limit_are_not_logged_until_others_expire():
    limiter = LogLimiter()
    assert [limiter.due(0, str(key)) for key in range(KEYS_MAX + 1)] == [1] * KEYS_MAX + [0]
    assert limiter.due(LOG_INTERVAL_S - 1, "new") == 0
    assert limiter.due(LOG_INTERVAL_S, "new") == 1
