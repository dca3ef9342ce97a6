"""A node opens as many files as its user may."""

import subprocess
import sys

_ALLOWED = """
import resource
from lanyinglog.process.open_files import allow_files
allow_files()
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


def test_the_usual_limit_of_a_shell_is_none_for_a_node() -> None:
    shell = ["sh", "-c", 'ulimit -Sn 300 && ulimit -Hn 600 && exec "$@"', "sh", sys.executable, "-c", _ALLOWED]
    assert subprocess.run(shell, capture_output=True, text=True, check=True).stdout == "600\n"
