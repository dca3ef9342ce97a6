"""The checks of a webhook's limits and headers, and how they are read from its rows."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from lanyinglog.errors import BadRequest
from lanyinglog.push.webhooks.settings import WebhookHeaders, WebhookLimits, check_headers, check_limit
from lanyinglog.push.webhooks.webhook import Endpoint, endpoints_in


@pytest.mark.parametrize(
    "headers",
    [
        *({"x-key": f"secret{one}x: y"} for one in ("\r\n", "\n", "\r", "\0", "\x7f", "é", "\u2028")),
        *({name: "secret"} for name in ("", "x secret", "x:secret", ":path", "x\r\nsecret", "x\n", "\u212aey")),
        *({name: "secret"} for name in ("Host", "Content-Length", "Transfer-Encoding", "Webhook-Signature", "TE")),
        {"x-key": "secret\n"},
        {"x-key": " "},
        {"x-key": "secret", "X-Key": "secret"},
        {"x-key": "secret" * 2_000},
        {f"x-{number}": "secret" for number in range(17)},
        {"x-key": b"secret"},
        ["x-key: secret"],
    ],
)
def test_a_bad_header_is_refused_and_not_quoted(headers):
    with pytest.raises(BadRequest) as raised:
        check_headers(headers)
    assert "secret" not in raised.value.message


def test_stored_headers_are_checked_again():
    assert WebhookHeaders.decode(WebhookHeaders("o", {"X-Key": " a b"}).encode()).values == {"x-key": "a b"}
    assert WebhookHeaders.decode(WebhookHeaders("o", {"x-key": "a\r\nb: c"}).encode()) is None


@pytest.mark.parametrize("name", ["concurrency", "rate", "request_timeout"])
@pytest.mark.parametrize("value", [-1, 0.001, 10**400, float("nan"), float("inf"), True, "1", []])
def test_a_bad_limit_is_refused(name, value):
    with pytest.raises(BadRequest, match=name):
        check_limit(name, value)


def test_a_webhook_does_not_inherit_the_settings_of_an_earlier_one_of_its_name():
    old, new = Endpoint("w", "https://a.example", 1.0), Endpoint("w", "https://a.example", 2.0)
    values = {"w": new.encode(), "w.rate": new.encode_setting(5), "w.request_timeout": new.encode_setting(-1)}
    values |= {"w.concurrency": old.encode_setting(1), "w.headers": old.encode_setting(2)}
    [found] = endpoints_in(SimpleNamespace(key=key, value=value) for key, value in values.items()).values()
    assert (found.limits, found.headers) == (WebhookLimits(rate=5), 0)
