"""Categories: the operator's rules for one kind of notification. Each is a row of the setup table."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, Self

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import check_category
from lanyinglog.format.tables import Row
from lanyinglog.push.names import STRICT_CATEGORIES_KEY, category_key
from lanyinglog.push.notifications.quiet_hours import QuietHours, check_zone
from lanyinglog.push.notifications.vendor_categories import (
    VendorCategories,
    changed_settings,
    settings_for,
    vendor_categories,
)
from lanyinglog.push.rows import parse_row, text

CAP_MAX = 100
PERIODS_S = {"minute": 60, "hour": 3_600, "day": 86_400, "week": 7 * 86_400, "month": 30 * 86_400}
_CAP = re.compile(rf"([0-9]{{1,3}})/({'|'.join(PERIODS_S)})")


class Cap(NamedTuple):
    """At most ``most`` notifications for each user within any ``period``, such as any 24 hours."""

    most: int
    period: str

    @classmethod
    def parse(cls, value: object) -> Self:
        """Reads ``"2/day"``. Raises `BadRequest`."""
        found = _CAP.fullmatch(value) if isinstance(value, str) else None
        if found is None or not 1 <= int(found[1]) <= CAP_MAX:
            raise BadRequest(
                f"a cap is like 2/day, with 1 to {CAP_MAX} for each {', '.join(PERIODS_S)}, not {value!r:.99}"
            )
        return cls(int(found[1]), found[2])

    def __str__(self) -> str:
        return f"{self.most}/{self.period}"

    @property
    def period_s(self) -> int:
        return PERIODS_S[self.period]


@dataclass(frozen=True, slots=True)
class Category:
    """The rules of a category. ``zone`` is for users who have none. With ``opt_in``, users must have consented.

    ``vendor`` says what it is called at each provider. With ``ignore_quiet``, users' own quiet hours do not hold it.
    """

    name: str
    cap: Cap | None = None
    quiet: QuietHours | None = None
    zone: str = "UTC"
    opt_in: bool = False
    vendor: VendorCategories = field(default_factory=dict, hash=False)
    ignore_quiet: bool = False
    is_refused: bool = field(default=False, repr=False)
    """It is not set, and the cluster's categories are strict."""

    @classmethod
    def of(
        cls,
        name: str,
        *,
        cap: object = None,
        quiet: object = None,
        zone: object = None,
        opt_in: object = False,
        vendor: object = None,
        ignore_quiet: object = False,
    ) -> Self:
        """A category from what a user typed. Raises `BadRequest`."""
        if not isinstance(opt_in, bool):
            raise BadRequest(f"opt_in must be true or false, not {opt_in!r:.99}")
        if not isinstance(ignore_quiet, bool):
            raise BadRequest(f"ignore_quiet must be true or false, not {ignore_quiet!r:.99}")
        if ignore_quiet and quiet is not None:
            raise BadRequest("a category that ignores quiet hours can't have its own")
        return cls(
            check_category(name),
            None if cap is None else Cap.parse(cap),
            None if quiet is None else QuietHours.parse(quiet),
            "UTC" if zone is None else check_zone(zone),
            opt_in,
            {} if vendor is None else vendor_categories(vendor),
            ignore_quiet,
        )

    def quiet_for(self, own: QuietHours | None) -> tuple[QuietHours, ...]:
        """The quiet hours that apply to this category for a user whose own quiet hours are ``own``."""
        return () if self.ignore_quiet else tuple(filter(None, (self.quiet, own)))

    def changed(self, rules: Mapping[str, Any]) -> Self:
        """Returns this category with the given ``rules``, and its others. Raises `BadRequest`."""
        merged = self.to_json() | {"zone": None} | dict(rules)
        if rules.get("vendor") is not None:
            merged["vendor"] = changed_settings(self.vendor, rules["vendor"])
        category = self.of(**merged)
        if "zone" in rules:
            has_zone = rules["zone"] is not None
        else:
            category = replace(category, zone=self.zone)  # unchecked, as in `from_json`
            # A row has UTC also if nobody has chosen it. It counts only once quiet hours are stored with it.
            has_zone = self.zone != "UTC" or self.quiet is not None
        if category.quiet is not None and not has_zone:
            raise BadRequest(
                f"the quiet hours of {self.name} need a zone, for users who have none: give one with them, such as"
                " Asia/Shanghai or UTC"
            )
        return category

    def to_json(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "cap": self.cap and str(self.cap),
            "quiet": self.quiet and self.quiet.to_json(),
            "zone": self.zone,
            "opt_in": self.opt_in,
            **({"vendor": self.vendor} if self.vendor else {}),
            **({"ignore_quiet": True} if self.ignore_quiet else {}),
        }

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        """Reads a row. Its zone is not checked, because this machine may know fewer zones than the writer's."""
        rules = {name: value[name] for name in ("cap", "quiet", "opt_in", "vendor", "ignore_quiet") if name in value}
        return replace(cls.of(value["name"], **rules), zone=text(value.get("zone", "UTC")))


def category_in(setup: Mapping[str, Row], name: str | None) -> Category | None:
    """The category ``name`` among the rows of its `category_keys`. One that was never set has no rules of its own."""
    if name is None:
        return None
    found = parse_row(setup.get(category_key(name)), Category.from_json)
    return found or Category(name, is_refused=STRICT_CATEGORIES_KEY in setup)


def vendor_settings(setup: Mapping[str, Row], category: str | None, provider: str, kind: str) -> dict[str, str]:
    """Returns the vendor's settings for ``category`` at ``provider``, such as its channel, from rows of the setup
    table.
    """
    rules = category_in(setup, category)
    return {} if rules is None else settings_for(rules.vendor, provider, kind)
