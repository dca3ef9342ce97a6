"""Each row of each provider's table, with real requests to the mocks."""

import json
import re
import time
from dataclasses import replace

import http_ece
import jwt
import pytest
import trio
from cryptography.hazmat.primitives.asymmetric import ec
from mock_providers import PROVIDERS, MockProviders
from support.prerequisites import require

from lanyinglog.format.notifications import NOTIFICATION_BYTES_MAX, Notification, compact_json
from lanyinglog.push.addresses import LOOPBACK, AddressPolicy
from lanyinglog.push.http import HttpResponse
from lanyinglog.push.providers.base import PushContent, Recipient, SendResult, Verdict
from lanyinglog.push.providers.catalog import create_provider
from lanyinglog.push.providers.tokens import check_token, from_base64, to_base64
from lanyinglog.push.providers.webpush_encryption import CURVE, encrypt_with
from lanyinglog.pusher.http.pool import open_pool
from lanyinglog.pusher.provider_caller import ProviderCaller

SENT, GONE, RETRY, FAIL, HALT = (Verdict[name] for name in ("SENT", "GONE", "RETRY", "FAIL", "HALT"))
CONTENT = PushContent("0" * 16, "订单 <b>42</b>", 2**31 - 1, "On its way", "/orders/42", {"n": 1}, "order 42 ✓")


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    require("Node.js")  # for the mocks of the providers
    with MockProviders(tmp_path_factory.mktemp("mock")) as mock:
        mock.providers = {name: create_provider(name, mock.settings(name)) for name in PROVIDERS}
        yield mock


@pytest.fixture
def mock(running):
    running.reset()
    return running


def send(mock, name, *, content=CONTENT, devices=("anna",), provider=None, registered_at=0.0):
    """The results of one request for ``devices``."""

    async def run():
        async with open_pool(AddressPolicy.of(LOOPBACK), ca_file=mock.ca_file) as http:
            caller = ProviderCaller(name, provider or mock.providers[name], http, time.time)
            return await caller.send(content, [Recipient(*mock.device(name, one), registered_at) for one in devices])

    return trio.run(run)


def test_fcm_shares_a_message_between_devices_but_not_its_token_or_an_old_ttl(mock):
    def message(token, now):
        request = mock.providers["fcm"].request(CONTENT, [Recipient(token)], CONTENT.expires_at - now)
        return json.loads(request.body)["message"]

    first, second, later = message("one", 100), message('t"wo', 100), message("one", 90)
    assert second == first | {"token": 't"wo'}
    assert (first["android"]["ttl"], later["android"]["ttl"]) == ("100s", "90s")


def test_encryption_gives_the_example_of_rfc_8291():
    body = encrypt_with(
        b"When I grow up, I want to be a watermelon",
        from_base64("BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4"),
        from_base64("BTBZMqHH6r4Tts7J_aSIgg"),
        key=ec.derive_private_key(int.from_bytes(from_base64("yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw")), CURVE),
        salt=from_base64("DGv6ra1nlYgDCS1FRnbzlw"),
    )
    assert to_base64(body) == (
        "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A_y"
        "l95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN"
    )


def test_http_ece_decrypts_a_web_push_and_each_has_its_own_key_and_salt(mock):
    device = Recipient(*mock.device("webpush", "anna"))
    first, second = (mock.providers["webpush"].request(CONTENT, [device], time.time()).body for _ in range(2))
    plain = http_ece.decrypt(first, private_key=mock.browser_key, auth_secret=from_base64(device.keys["auth"]))
    assert json.loads(plain) == {
        "id": CONTENT.id,
        "title": "订单 <b>42</b>",
        "body": "On its way",
        "url": "/orders/42",
        "data": {"n": 1},
        "collapse": "order 42 ✓",
    }
    assert first[:16] != second[:16] and first[21:86] != second[21:86]


@pytest.mark.parametrize("name", PROVIDERS)
def test_the_largest_notification_arrives_whole(mock, name):
    fields = {"title": "标" * 300, "body": None, "url": "/x", "collapse": "c" * 64, "category": "k" * 64}
    spare = NOTIFICATION_BYTES_MAX - len(compact_json(Notification(**fields, data={"text": ""}).to_json()))
    data = Notification(**fields, data={"text": "x" * spare}).data
    assert send(mock, name, content=replace(CONTENT, **fields, data=data))[0].verdict is SENT
    (record,) = mock.records()
    text = json.dumps(record["payload"], ensure_ascii=False)
    assert record["id"] == CONTENT.id and fields["title"] in text and data["text"] in text


def largest(field, character):
    """The largest notification that is accepted, with ``field`` full of ``character``."""
    fields = {"title": "Order", "body": "Sent", "url": "/x", "data": {"n": ""}, "collapse": "c" * 64}
    count = (NOTIFICATION_BYTES_MAX - Notification(**fields).size) // (len(compact_json(character)) - 2)
    fields[field] = {"n": character * count} if field == "data" else fields[field] + character * count
    assert Notification(**fields).size > NOTIFICATION_BYTES_MAX - 6
    return replace(CONTENT, **fields)


@pytest.mark.parametrize("field", ["title", "body", "url", "data"])
@pytest.mark.parametrize(
    ("name", "device"), [*((name, "anna") for name in PROVIDERS), ("webpush", "firefox-android"), ("fcm", "iphone")]
)
def test_the_largest_notification_arrives_in_any_script(mock, name, device, field):
    for character in 'xя订🎉"' + ("" if field == "url" else "\n\x01"):
        (result,) = send(mock, name, content=largest(field, character), devices=[device])
        assert result.verdict is SENT and (device != "anna" or not result.reason), character


def test_a_long_body_is_cut_before_anything_else_is_given_up(mock):
    for field in ("body", "data"):
        send(mock, "webpush", content=largest(field, "订"), devices=["firefox-android"])
    cut, bare = (record["payload"] for record in mock.records() if record["answer"] == "sent")
    rest = {"id": CONTENT.id, "title": "Order", "url": "/x", "collapse": "c" * 64, "truncated": True}
    assert re.fullmatch("Sent订{850,}…", cut.pop("body")) and cut == rest | {"data": {"n": ""}}
    assert bare == rest | {"body": "Sent"}


@pytest.mark.parametrize(("content", "requests"), [(CONTENT, 1), (largest("body", "x"), 3)])
def test_shortening_ends(mock, content, requests):
    mock.answer("webpush", "413")
    assert send(mock, "webpush", content=content)[0].verdict is FAIL
    assert mock.counts() == {"webpush": {"413": requests}}


def test_a_contact_without_a_public_domain_gets_a_warning(mock):
    def is_doubted(contact):
        return bool(create_provider("webpush", mock.settings("webpush") | {"contact": contact}).warnings())

    private = "a@localhost a@LOCALHOST. mailto:a@pi.local a@host https://localhost:8443/ https://10.0.0.1 https://[::1]"
    assert all(map(is_doubted, [*private.split(), "mailto:<a@example.com>", "https://app.localhost/a@example.com"]))
    assert not any(map(is_doubted, ["a@example.com", "https://example.com/#a", "a@例子.中国", "mailto:a@b.cn?cc="]))


ROWS = {
    "webpush": {
        SENT: "200 201 202",
        GONE: "404 410",
        FAIL: "400 413 401 403",
        RETRY: "301 406 429 500 502 503 reset",
    },
    "apns": {
        SENT: "goaway",
        GONE: "Unregistered ExpiredToken",
        FAIL: "BadDeviceToken DeviceTokenNotForTopic BadCollapseId PayloadEmpty PayloadTooLarge",
        HALT: "ExpiredProviderToken InvalidProviderToken BadEnvironmentKeyIdInToken BadTopic TopicDisallowed BadPath"
        " 410",
        RETRY: "TooManyRequests TooManyProviderTokenUpdates IdleTimeout Shutdown InternalServerError 502",
    },
    "fcm": {
        GONE: "UNREGISTERED",
        FAIL: "INVALID_ARGUMENT SENDER_ID_MISMATCH",
        HALT: "UNAUTHENTICATED PERMISSION_DENIED NOT_FOUND 404",
        RETRY: "QUOTA_EXCEEDED UNAVAILABLE INTERNAL THIRD_PARTY_AUTH_ERROR 502",
    },
    "huawei": {
        GONE: "tokenFormatError tokenPlatformNotSupport",
        FAIL: "noRight 80100001 80100003 80100004 80300008 80300010",
        HALT: "80200001 80200005 80300002 80300036 80300037 404",
        RETRY: "81000001 502 503",
    },
}
SUSPECT = {"401", "403", "BadDeviceToken", "DeviceTokenNotForTopic", "SENDER_ID_MISMATCH", "noRight"}


@pytest.mark.parametrize(
    ("name", "answer", "verdict"),
    [(name, one, verdict) for name in ROWS for verdict, answers in ROWS[name].items() for one in answers.split()],
)
def test_each_answer_has_its_verdict(mock, name, answer, verdict):
    mock.answer(name, answer)
    (result,) = send(mock, name)
    assert (result.verdict, result.suspect) == (verdict, answer in SUSPECT)
    assert list(mock.counts()[name]) == [answer], "the mock refused the request itself"
    assert mock.device(name, "anna")[0][-20:] not in result.reason


@pytest.mark.parametrize(
    ("name", "answer", "header", "seconds", "slows"),
    [
        ("webpush", "429", "120", 120, False),
        ("apns", "ServiceUnavailable", None, 900, False),
        ("fcm", "QUOTA_EXCEEDED", "5", 60, True),
        ("fcm", "UNAVAILABLE", None, 10, False),
        ("fcm", "UNAVAILABLE", "300", 300, False),
        ("huawei", "503", None, 0, True),
    ],
)
def test_a_retry_waits_as_long_as_the_provider_asks(mock, name, answer, header, seconds, slows):
    mock.answer(name, answer, retry_after=header)
    (result,) = send(mock, name)
    assert (result.retry_after_s, result.slow_down) == (seconds, slows)


@pytest.mark.parametrize(
    ("name", "answer"), [("apns", "ExpiredProviderToken"), ("fcm", "UNAUTHENTICATED"), ("huawei", "80200005")]
)
def test_expired_credentials_are_renewed_once(mock, name, answer):
    mock.answer(name, answer, times=1)
    assert send(mock, name)[0].verdict is SENT
    first, second = (record["headers"]["authorization"] for record in mock.records())
    assert (first == second) == (name == "apns"), "Apple forbids a new token within 20 minutes"


def test_concurrent_sends_share_one_login_and_one_connection(mock):
    async def run():
        async with open_pool(AddressPolicy.of(LOOPBACK), ca_file=mock.ca_file) as http, trio.open_nursery() as tasks:
            caller = ProviderCaller("fcm", create_provider("fcm", mock.settings("fcm")), http, time.time)
            for number in range(50):
                tasks.start_soon(caller.send, CONTENT, [Recipient(f"token-{number}")])

    trio.run(run)
    assert (mock.logins(), mock.counts()) == (1, {"fcm": {"sent": 50}})


@pytest.mark.parametrize(("status", "verdict"), [("400", HALT), ("503", RETRY)])
def test_a_failed_login_sends_nothing(mock, status, verdict):
    mock.answer("oauth", status)
    mock.providers["fcm"].renew(0)
    assert (send(mock, "fcm")[0].verdict, mock.counts()) == (verdict, {})


def test_an_apns_token_is_replaced_after_50_minutes_and_never_within_20(mock):
    apns, device = create_provider("apns", mock.settings("apns")), [Recipient("ab" * 32)]

    def signed_at(minute, *, renew=False):
        if renew:
            apns.renew(minute * 60)
        token = apns.request(CONTENT, device, minute * 60).headers["authorization"].split()[1]
        return jwt.decode(token, options={"verify_signature": False})["iat"] // 60

    assert [signed_at(0), signed_at(49), signed_at(50)] == [0, 0, 50]
    assert [signed_at(69, renew=True), signed_at(70, renew=True)] == [50, 70]


def test_a_device_that_registered_after_apple_saw_it_go_is_kept(mock):
    mock.answer("apns", "Unregistered", timestamp=1_000_000)
    assert [send(mock, "apns", registered_at=at)[0].verdict for at in (999, 1_001)] == [GONE, FAIL]


def test_huawei_has_a_result_for_each_token_of_a_request(mock):
    mock.answer("huawei", "tokenFormatError", mock.device("huawei", "b")[0])
    mock.answer("huawei", "noRight", mock.device("huawei", "c")[0])
    assert [result.verdict for result in send(mock, "huawei", devices="abcd")] == [SENT, GONE, FAIL, SENT]


@pytest.mark.parametrize("msg", ["", "[]", '{"illegalTokens": {"noRight": ["MAAA***jg"]}}'])
def test_no_huawei_device_counts_as_sent_if_the_failed_ones_are_unknown(mock, msg):
    response = HttpResponse(200, {}, json.dumps({"code": "80100000", "msg": msg}).encode())
    results = mock.providers["huawei"].outcome(response, [Recipient("a"), Recipient("b")], 0)
    assert [result.verdict for result in results] == [FAIL, FAIL]


@pytest.mark.parametrize(
    ("origin", "is_allowed"),
    [
        ("https://fcm.googleapis.com", True),
        ("https://updates.push.services.mozilla.com", True),
        ("https://wns2-par02p.notify.windows.com", True),
        ("HTTPS://FCM.googleapis.com.:443", True),
        ("https://fcm.googleapis.com:25", False),
        ("https://fcm.googleapis.com.other.example", False),
        ("https://notpush.apple.com", False),
    ],
)
def test_web_push_builds_requests_only_for_known_services(mock, origin, is_allowed):
    """Nothing is sent: a provider has no socket."""
    built = mock.providers["webpush"].request(CONTENT, [Recipient(f"{origin}/x", mock.browser_keys)], 0)
    assert isinstance(built, SendResult) != is_allowed


def test_an_exception_in_a_provider_fails_only_its_request(mock):
    broken = create_provider("apns", mock.settings("apns"))
    broken.outcome = lambda *_: []
    (result,) = send(mock, "apns", provider=broken)
    assert (result.verdict, result.suspect) == (FAIL, True) and "ValueError" in result.reason


@pytest.mark.parametrize(
    ("name", "status", "answer", "verdict", "suspends"),
    [
        ("fcm", 400, {"error": {"details": [{"fieldViolations": [{"field": "message.token"}]}]}}, FAIL, True),
        ("fcm", 400, {"error": {"details": [{"fieldViolations": [{"field": "message.data"}]}]}}, FAIL, False),
        ("fcm", 400, {"error": {"details": [{"fieldViolations": [{"field": "message.fid"}]}]}}, FAIL, True),
        (
            "fcm",
            400,
            {"error": {"message": "The registration token is not a valid FCM registration token"}},
            FAIL,
            True,
        ),
        ("fcm", 400, {"error": {"status": "INVALID_ARGUMENT", "message": "Message is too big"}}, FAIL, False),
        ("huawei", 200, {"code": "80300007", "msg": "All the tokens are invalid"}, FAIL, True),
        ("huawei", 200, "a gateway's page", RETRY, False),
    ],
)
def test_only_an_answer_that_blames_the_token_suspends_it(mock, name, status, answer, verdict, suspends):
    [result] = mock.providers[name].outcome(HttpResponse(status, {}, compact_json(answer)), [Recipient("anna")], 0)
    assert (result.verdict, result.suspend) == (verdict, suspends)


@pytest.mark.parametrize("flaw", ["off the curve", "hybrid", "compressed", "zeros"])
def test_a_subscription_needs_an_uncompressed_point_of_p256(flaw):
    numbers = ec.generate_private_key(ec.SECP256R1()).public_key().public_numbers()
    x, y = numbers.x.to_bytes(32), numbers.y.to_bytes(32)
    flawed = {
        "off the curve": b"\4" + x + (numbers.y ^ 1).to_bytes(32),
        "hybrid": bytes([6 + numbers.y % 2]) + x + y,
        "compressed": b"\2" + x + y,
        "zeros": bytes(65),
    }

    def check(point):
        check_token("webpush", "https://push.example/a", {"p256dh": to_base64(point), "auth": to_base64(bytes(16))})

    check(b"\4" + x + y)
    with pytest.raises(ValueError, match="curve P-256"):
        check(flawed[flaw])
