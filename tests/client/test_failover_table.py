"""How soon a client works again, for each path, link, fault and role. See "The failover table" in tests/README.md."""

import pytest
from support.client.failover.cells import CELLS
from support.client.failover.table import HEADING, compare, recorded


@pytest.mark.parametrize("cell", CELLS, ids=str)
def test_a_client_recovers_within_a_tenth_of_the_recorded_time(cell):
    comparison = compare(cell)
    assert not comparison.is_worse, f"\n{HEADING}\n{comparison}"


def test_the_record_has_exactly_the_cells_of_the_table():
    assert list(recorded()) == [str(cell) for cell in CELLS]
