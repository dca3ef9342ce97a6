"""What is left in a data directory shows whether its log has existed, and nothing of it is deleted."""

from __future__ import annotations

import pytest

from lanyinglog.errors import StoreError
from lanyinglog.node.lost_files import check_lost_files


@pytest.mark.parametrize(
    ("files", "has_existed"),
    [
        ([], False),
        (["lost+found/1"], False),
        (["main/wal"], True),
        (["main/wal.lost"], True),
        (["shop/log.id"], True),
    ],
)
def test_a_trace_of_a_lost_log_stops_a_single_node_and_outlasts_the_start_of_any_other(tmp_path, files, has_existed):
    for file in (tmp_path / name for name in files):
        file.parent.mkdir()
        file.write_text("0123456789abcdef")
    if has_existed:
        with pytest.raises(StoreError, match=r"data\.mdb is missing") as refused:
            check_lost_files(tmp_path, "main", is_alone=True)
        assert "list them in peers" in refused.value.advice
        assert all((tmp_path / name).exists() for name in files)
    assert check_lost_files(tmp_path, "main", is_alone=False) == has_existed
    (tmp_path / "main").mkdir(exist_ok=True)
    for name in ("data.mdb", "wal"):
        (tmp_path / "main" / name).write_text("")
    assert check_lost_files(tmp_path, "main", is_alone=False) == has_existed
    assert sum(one.is_file() and bool(one.read_text()) for one in tmp_path.rglob("*")) == len(files)
