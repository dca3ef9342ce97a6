"""Web Push with other people's programs. The tests are in ``peers/``.

They run in a network namespace that has only loopback, because a browser calls its maker's servers unasked.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from suite.sandbox import why_not_isolated
from support.prerequisites import require, skip


@pytest.mark.parametrize("peer", ["Firefox", "Chromium", "ntfy"])
def test_web_push_works_with(peer, tmp_path):
    require(peer)
    if reason := why_not_isolated():
        skip(f"needs a network namespace: {reason}")
    unshare = ["unshare", "--net", *(() if os.geteuid() == 0 else ("--map-root-user",))]
    cases = [Path(__file__).parent / "peers" / "cases.py", "-x", "-k", peer, f"--basetemp={tmp_path / 'run'}"]
    done = subprocess.run(
        [*unshare, "sh", "-ec", 'ip link set lo up; exec "$@"', "sh", sys.executable, "-m", "pytest", *cases],
        env={name: value for name, value in os.environ.items() if not name.startswith(("TESTS_", "PYTEST_"))},
        check=False,
    )
    assert done.returncode == 0
