"""With the feature level held, a cluster goes from a release of a lower level to today's code, and back whole."""

from __future__ import annotations

from releases import RELEASES

from acceptance.scale import Scale
from acceptance.upgrade.procedure import upgrade_and_roll_back
from lanyinglog.machine.feature_level import FeatureLevel


def run(scale: Scale) -> dict[str, object]:
    return upgrade_and_roll_back([one for one in RELEASES.values() if one.level < FeatureLevel.KNOWN][-1])
