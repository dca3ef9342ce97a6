"""What the makers' codes mean. Most failures come as a code in the body of an HTTP 200."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Literal, NamedTuple

from lanyinglog.push.http import HttpResponse, retry_after_s
from lanyinglog.push.providers.base import SendResult, Verdict

DAY_S = 86_400
BEIJING_S = 8 * 3_600
"""Ahead of UTC, in all seasons."""
RENEWAL_LAG_S = 600
"""The vendor's day may begin a little later than ours. A refusal within this time must not cost a whole day."""

_CODE = re.compile(r"-?[0-9]{1,9}")


class Meaning(NamedTuple):
    """What one of a maker's codes means for a send. A quota is renewed at the hour ``renewal_hour`` in Beijing.

    ``of_all``: as the answer to a whole request, it is true of each of its tokens.
    """

    result: SendResult
    renewal_hour: int = 0
    of_all: bool = False


Codes = Mapping[str, Meaning]


def gone(words: str) -> Meaning:
    return Meaning(SendResult(Verdict.GONE, words))


def lapsed_token(words: str) -> Meaning:
    """The meaning of a code for a token that has lapsed: the send fails, and the device is suspended.

    No setting causes this, but the token may work again when its app is opened.
    """
    return Meaning(SendResult(Verdict.FAIL, words, suspend=True))


def refused_token(words: str, *, suspend: bool = True, of_all: bool = False) -> Meaning:
    """The meaning of a code that refuses a token: the send fails as suspect, and by default the device is suspended.
    The settings of another app would make the vendor say this of every token, so it removes no device.
    """
    return Meaning(
        SendResult(Verdict.FAIL, words, suspect=True, suspend=suspend, may_be_uninstalled=True), of_all=of_all
    )


def fail(words: str, *, suspect: bool = False, too_large: bool = False) -> Meaning:
    return Meaning(SendResult(Verdict.FAIL, words, suspect=suspect, too_large=too_large))


def skip(words: str) -> Meaning:
    return Meaning(SendResult(Verdict.FAIL, words, skip=True))


def retry(words: str, *, slow_down: bool = False) -> Meaning:
    return Meaning(SendResult(Verdict.RETRY, words, slow_down=slow_down))


def renew(words: str) -> Meaning:
    return Meaning(SendResult(Verdict.RENEW, words))


def halt(words: str) -> Meaning:
    return Meaning(SendResult(Verdict.HALT, words))


def quota(whose: Literal["app", "device"], words: str, *, renewal_hour: int = 0) -> Meaning:
    return Meaning(SendResult(Verdict.RETRY, words, quota=whose), renewal_hour)


def renewal_at(hour: int, now: float) -> float:
    """The Unix time at which a quota is next renewed, if that happens at ``hour`` o'clock in Beijing.

    Within `RENEWAL_LAG_S` after that hour, the result is the end of this lag, and not the next day.
    """
    since_s = (now + BEIJING_S - hour * 3_600) % DAY_S
    return round(now - since_s) + (RENEWAL_LAG_S if since_s < RENEWAL_LAG_S else DAY_S)


def result_of(codes: Codes, code: object, response: HttpResponse, now: float) -> SendResult:
    """Translates a vendor's ``code`` of failure into a result, by the table ``codes`` or else by the HTTP status.

    The vendor's own words are left out, because they may quote a token.
    """
    asked_s, status = retry_after_s(response, now), response.status
    if (meaning := codes.get(str(code))) is not None:
        result = replace(meaning.result, reason=f"{code} {meaning.result.reason}")
        if result.quota is None:
            return replace(result, retry_after_s=asked_s or 0.0)
        return replace(result, renews_at=round(now + asked_s) if asked_s else renewal_at(meaning.renewal_hour, now))
    reason = f"HTTP {status}, " + (f"unknown code {code}" if _CODE.fullmatch(str(code)) else "no code")
    if status in (408, 429) or status >= 500 or (status == 200 and not response.json()):  # cut off, or a gateway's page
        return SendResult(Verdict.RETRY, reason, asked_s or 0.0, slow_down=status in (429, 503))
    if status in (401, 403, 404):
        return SendResult(Verdict.RENEW if status == 401 else Verdict.HALT, f"{reason}: check the settings")
    return SendResult(Verdict.FAIL, reason, suspect=True, too_large=status == 413)


def result_of_request(codes: Codes, code: object, response: HttpResponse, now: float, devices: int) -> SendResult:
    """Returns the result for each device of a request that was refused as a whole.

    A code that blames one token does not say which of several it is, so the result then asks to split the request.
    """
    result = result_of(codes, code, response, now)
    if devices > 1 and (result.suspend or result.verdict is Verdict.GONE) and not codes[str(code)].of_all:
        return SendResult(Verdict.FAIL, result.reason, suspect=True, split=True)
    return result
