"""The previous release is upgraded under traffic and rolled back whole. Each retried key is stored once."""

from __future__ import annotations

from releases import newest_with_other_code

from acceptance.scale import Scale
from acceptance.upgrade.procedure import upgrade_and_roll_back


def run(scale: Scale) -> dict[str, object]:
    return upgrade_and_roll_back(newest_with_other_code())
