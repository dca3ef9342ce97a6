"""A loop budget for tests, which must not depend on how long a step takes."""

from itertools import count

from lanyinglog.net.loop_budget import LoopBudget


def allow_one_step_a_pass():
    """Of the tasks that start from now on, each class gets one step in each pass."""
    LoopBudget(clock=count().__next__).install()
