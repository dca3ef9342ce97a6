"""A webhook's request and secrets, judged by the verifier of Standard Webhooks."""

from __future__ import annotations

import time

import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from lanyinglog.errors import BadRequest
from lanyinglog.format.batch import Message
from lanyinglog.format.lineage import Era
from lanyinglog.format.tables import Row
from lanyinglog.push.webhooks.request import signed_request, webhook_body, webhook_id
from lanyinglog.push.webhooks.webhook import WebhookSecrets, endpoints_in, group_filters

DAY_S = 86_400
SECRET = WebhookSecrets(b"k" * 32)


def verified(message, secrets=SECRET, judge=SECRET):
    now = time.time()
    request = signed_request("https://a.example", "msg_0_1", webhook_body(message), secrets.keys(now), now)
    return Webhook(judge.text).verify(request.body, dict(request.headers))


def row(key, value):
    return Row(key, value, 1, 1, {})


@pytest.mark.parametrize(
    ("payload", "encoding", "data"),
    [
        (b'{"order": 42}\r\n', "json", {"order": 42}),
        (b"42", "json", 42),
        ("茶 <b>\0".encode(), "text", "茶 <b>\0"),
        (b"", "text", ""),
        (b"NaN", "text", "NaN"),
        (b'1,"type":"forged"', "text", '1,"type":"forged"'),
        (b"\xef\xbb\xbf{}", "text", "\ufeff{}"),
        pytest.param(b"[" * 100_000, "text", "[" * 100_000, id="deep"),
        (b"\xff\x00", "base64", "/wA="),
    ],
)
def test_any_payload_is_signed_json(payload, encoding, data):
    event = verified(Message(7, 1_700_000_000_000_000_999, "orders.eu", b"42", {"a": "é"}, payload))
    head = {"type": "orders.eu", "timestamp": "2023-11-14T22:13:20.000000Z", "seq": 7, "key": "42"}
    assert event == {**head, "headers": {"a": "é"}, "encoding": encoding, "data": data}


def test_numbers_keep_their_digits_and_a_binary_key_is_base64():
    body = webhook_body(Message(7, 0, "a", b"\xff", {}, b"[0.10, 12345678901234567890123]"))
    assert b'"key_b64":"/w=="' in body and body.endswith(b'"data":[0.10, 12345678901234567890123]}')


def test_the_id_has_the_era_that_stored_the_message():
    before, restored = (Era(0xA, 1),), (Era(0xA, 1), Era(0xB, 10))
    assert webhook_id(9, before) == webhook_id(9, restored) == "msg_0000000a_9"
    assert webhook_id(10, restored) == "msg_0000000b_10" != webhook_id(10, before)


@pytest.mark.parametrize(
    ("ago_s", "overlap_s", "old_signs"), [(DAY_S - 600, DAY_S, True), (DAY_S, DAY_S, False), (0, 0, False)]
)
def test_both_secrets_sign_for_a_day_after_a_rotation(ago_s, overlap_s, old_signs):
    message = Message(1, 0, "a", None, {}, b"1")
    rotated = WebhookSecrets.decode(row("a", SECRET.rotated(b"n" * 32, time.time() - ago_s, overlap_s).encode()))
    assert verified(message, rotated, judge=rotated)
    if old_signs:
        assert verified(message, rotated, judge=SECRET)
    else:
        with pytest.raises(WebhookVerificationError):
            verified(message, rotated, judge=SECRET)


def test_a_repeated_rotation_keeps_the_secret_in_use_and_an_overlap_of_0_retires_all():
    twice = SECRET.rotated(b"lost", 0, DAY_S).rotated(b"new", 1, DAY_S)
    assert twice.keys(2) == [b"new", b"lost", SECRET.current]
    assert twice.rotated(b"only", 2, 0).keys(2) == [b"only"]
    assert "kkk" not in repr(twice)


@pytest.mark.parametrize("filter", ["$table.push.secrets", "$table.>", "$table.*.status", "$dead.>", [], "a..b", [1]])
def test_a_filter_that_would_leak_secrets_or_feed_itself_is_refused(filter):
    with pytest.raises(BadRequest):
        group_filters("billing", filter)


@pytest.mark.parametrize("value", [b"[]", b"\xff", b'{"url": 1, "key": 1, "old": 1}'])
def test_a_malformed_row_is_a_webhook_that_can_be_removed(value):
    assert endpoints_in([row("a", value), row("b.paused", value)])["a"].url == ""
    assert WebhookSecrets.decode(row("a", value)) is None
