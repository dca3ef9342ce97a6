"""Which release an upgrade starts from."""

import subprocess

import releases
from support.prerequisites import HISTORY, needs


@needs(HISTORY)
def test_an_upgrade_starts_from_the_newest_release_with_other_code(tmp_path, monkeypatch):
    *_, older, newest = releases.RELEASES.values()
    subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", releases.ROOT, tmp_path], check=True)
    subprocess.run(["git", "-C", tmp_path, "checkout", "--quiet", newest.commit, "--", "lanyinglog"], check=True)
    monkeypatch.setattr(releases, "ROOT", tmp_path)
    assert releases.newest_with_other_code() == older
    (tmp_path / "lanyinglog/raft/replica.py").write_text("")
    assert releases.newest_with_other_code() == newest
