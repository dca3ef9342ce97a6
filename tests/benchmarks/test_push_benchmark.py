"""The benchmark of push runs to its end."""

import subprocess
import sys

from releases import ROOT
from support.prerequisites import needs


@needs("Node.js")
def test_a_small_broadcast_is_measured():
    words = "benchmarks push --devices 200 --provider fcm --rounds 1 --only broadcasts"
    done = subprocess.run([sys.executable, *words.split()], cwd=ROOT, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0 and "broadcast" in done.stdout, done.stderr
