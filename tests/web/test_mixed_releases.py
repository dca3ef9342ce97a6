"""A page downloads the push code on first use, and so maybe from a node of another release than its client."""

import json
import shutil
import subprocess

import pytest
from releases import PREVIOUS
from support.prerequisites import HISTORY, needs
from web.node import CLIENT, ROOT, start

FILES = ["lanyinglog.js", "lanyinglog-push.js"]


@needs("Node.js", HISTORY)
@pytest.mark.parametrize("older", FILES)
def test_the_client_and_the_push_code_of_successive_releases_work_together(older, tmp_path):
    for name in FILES:
        shutil.copy(CLIENT.with_name(name), tmp_path)
    released = subprocess.check_output(["git", "show", f"{PREVIOUS.commit}:lanyinglog/web/{older}"], cwd=ROOT)
    (tmp_path / older).write_bytes(released)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    with start("mixed_releases.mjs", (tmp_path / CLIENT.name).as_uri()) as program:
        try:
            assert json.loads(program.communicate(timeout=60)[0]) == [1, "tea"]
        finally:
            program.kill()
