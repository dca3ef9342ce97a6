"""A command starts quickly: it loads little, and the garbage collector skips what it has loaded."""

import subprocess
import sys

SCRIPT = """
import atexit, gc, sys
from lanyinglog.__main__ import main

slow = {"idna", "shutil", "tomllib", "trio"}
atexit.register(lambda: print(gc.isenabled(), gc.get_freeze_count() > len(gc.get_objects()), slow & set(sys.modules)))
main()
"""
OF_ANYIO = "import sys, anyio; print({'shutil'} & set(sys.modules))"  # anyio 4.12 loads it


def test_the_collector_skips_the_imports_and_stays_on(cluster) -> None:
    command = [sys.executable, "-c", SCRIPT, "publish", "x", "y", "--server", cluster.server]
    of_anyio = subprocess.check_output([sys.executable, "-c", OF_ANYIO], text=True).strip()
    assert subprocess.check_output(command, text=True).splitlines()[-1] == f"True True {of_anyio}"
