"""The columns in which another system's export says whether a device may still be notified."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta, timezone

from lanyinglog.errors import BadRequest
from lanyinglog.push.spreadsheets import NO_VALUE, title_of

_ON = "active|enabled?|valid|subscribed|opt(ed)?in|(logged|signed)in|有效|已?(启用|订阅|开启|激活)|正常"
_OFF = (
    "inactive|deactivated|disabled|invalid(ated|identifier)?|unsubscribed|unregistered|uninstalled|del(eted?)?|removed"
    "|revoked|blocked|opt(ed)?out|(log(ged)?|signed)out|无效|已?(失效|禁用|停用|删除|退订|取消订阅|注销|卸载|解绑|关闭|拉黑|屏蔽)"
    "|黑名单"
)
_YES, _NO = "t|true|y|yes|on|1|是", "f|false|n|no|off|0|否"
_OF = "(is|push|device|token|subscription|notifications?|(是否|设备|推送|通知|订阅){1,2})?"
_FLAG = "(flag|推送|通知|标记|标志)?(1是0否|0否1是)?"
_DATED, _NOTHING = ".*[0-9].*", "(?!)"
_READINGS = (  # a title, its cells for an active device, and those for an inactive one. The last that fits counts
    # These three may be the state of something else, so no cell leaves a device out.
    (".*(status|状态)", _ON, _NOTHING),
    (f".*({_ON}|allowed|permission)", f"(?!({_NO}|denied|{_OFF})$).*", _NOTHING),
    (f".*({_OFF})(?<!del)", f"(?!({_YES})$).*", _NOTHING),  # model is no deletion
    (f"{_OF}({_ON}|允许|接收|开关){_FLAG}", f"{_YES}|开|开启", f"{_NO}|关|关闭"),
    (f"{_OF}({_OFF}|expired){_FLAG}", f"{_NO}|未({_OFF})|", f"{_YES}|已({_OFF})"),
    (f"({_OFF})(at|on|time|date|时间|日期)", "[-0: ]*", _DATED),
    (f"{_OF}(status|state|状态)", _ON, f"{_OFF}|expired"),  # a number may mean either
    ("notificationtypes", "[1-9][0-9]*|", "0|-[0-9]+"),  # OneSignal's
)
_EARLIEST_ZONE = timezone(timedelta(hours=14))
"""Exports name no zone. In this one, a user who has unsubscribed a moment ago never seems to do so in the future."""

StateReader = Callable[[str], bool]
"""Whether a cell says that its device is active. Raises `BadRequest` if that is not clear."""


def state_columns(header: Sequence[str], active: Sequence[str]) -> dict[int, StateReader]:
    """Returns a reader for each column of ``header`` that says whether a device is active, by position. ``active`` has
    the operator's ``TITLE=VALUE`` for active devices, where the value ``*`` is any.
    """
    titles, columns = [title_of(cell) for cell in header], dict[int, StateReader]()
    for at, title in enumerate(titles):
        for pattern, on, off in _READINGS:
            if re.fullmatch(pattern, title):
                columns[at] = _reader(header[at], on, off)
    values: dict[int, list[str]] = {}
    for name, equals, value in (option.partition("=") for option in active):
        if not equals or title_of(name) not in titles:
            raise BadRequest(f"--active takes TITLE=VALUE, with one of the titles {', '.join(header):.300}")
        values.setdefault(titles.index(title_of(name)), []).append(".*" if value == "*" else re.escape(value))
    return columns | {at: _reader(header[at], "|".join(on), ".*") for at, on in values.items()}


def _reader(title: str, on: str, off: str) -> StateReader:
    is_on, is_off = (re.compile(pattern, re.IGNORECASE | re.DOTALL).fullmatch for pattern in (on, off))

    def is_active(cell: str) -> bool:
        value = "" if NO_VALUE.fullmatch(cell) else cell.removesuffix(".0")  # pandas writes 1.0 in a column with gaps
        if is_on(value) or is_on(cell):
            return True
        if is_off(value):
            times = _times(value) if off == _DATED else []
            are_ahead = {then > time.time() for then in times}
            if len(are_ahead) < 2:  # otherwise it depends on whether the day or the month is first
                return any(are_ahead)
        remedy = f"Name each active value with --active '{title:.40}=VALUE', or all with the value *"
        raise BadRequest(f"is a device active if its {title:.40} is {cell!r:.20}? {remedy}")

    return is_active


def _times(cell: str) -> list[float]:
    """The Unix times that ``cell`` may mean: none if it is no date, and two if the day or the month may be first."""
    if re.fullmatch("[0-9]{10}([0-9]{3})?", cell):  # seconds or milliseconds
        return [int(cell[:10])]
    if compact := re.fullmatch("([0-9]{4})([0-9]{2})([0-9]{2})([0-9]{6})?", cell):
        cell = "-".join(compact.groups()[:3])
    numbers, times = re.findall("[0-9]+", cell), []
    for order in ((0, 1, 2), (2, 1, 0), (2, 0, 1)):
        with suppress(IndexError, ValueError, OverflowError):
            year, month, day = (int(numbers[at]) for at in order)
            times.append(datetime(year, month, day, tzinfo=_EARLIEST_ZONE).timestamp())
    return times
