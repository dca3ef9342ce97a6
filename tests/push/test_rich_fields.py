"""What each provider makes of the portable fields and of overrides. `compare_requests.py` has the outside judges."""

import json
import time
from dataclasses import replace

import http_ece
import pytest
from mock_providers import MockProviders
from support.prerequisites import require

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import Notification
from lanyinglog.push.notifications.send_jobs import SendJob
from lanyinglog.push.providers.base import Recipient
from lanyinglog.push.providers.catalog import create_provider
from lanyinglog.push.providers.tokens import from_base64
from lanyinglog.push.sending.outcomes import content_of
from lanyinglog.push.sending.shortening import shorter_versions

ID = f"{time.time_ns():016x}"
KINDS = ("apns", "fcm", "huawei", "webpush")
IMAGE = "https://shop.example/42.jpg"
ACTIONS = [{"id": "track", "title": '"Track" <b>\n', "url": "/orders/42"}, {"id": "stop", "title": "Stop"}]
RICH = {"title": "Sent", "badge": 120, "image": IMAGE, "sound": "bell.wav", "actions": ACTIONS}


def content(kind, name=None, **fields):
    return content_of(SendJob(ID, Notification(**fields), name or kind, ()), kind)


@pytest.fixture(scope="module")
def sent(tmp_path_factory):
    """Gives the headers and the JSON of a provider's request."""
    require("Node.js")  # the mock makes the keys
    with MockProviders(tmp_path_factory.mktemp("mock")) as mock:
        more = {"huawei": {"category": "EXPRESS"}}
        providers = {kind: create_provider(kind, mock.settings(kind) | more.get(kind, {})) for kind in KINDS}

        def sent(kind, given=None, **fields):
            device = Recipient(*mock.device(kind, "anna"))
            request = providers[kind].request(given or content(kind, **fields), [device], int(ID, 16) / 1e9)
            body = request.body
            if kind == "webpush":
                body = http_ece.decrypt(
                    body, private_key=mock.browser_key, auth_secret=from_base64(device.keys["auth"])
                )
            return {name: one for name, one in request.headers.items() if name != "authorization"}, json.loads(body)

        yield sent


def test_each_provider_gets_the_fields_that_it_has(sent):
    beside = {"id": ID, "image": IMAGE, "actions": ACTIONS}
    aps = {"alert": {"title": "Sent"}, "sound": "bell.wav", "mutable-content": 1, "badge": 120}
    assert sent("apns", **RICH)[1] == {"aps": aps | {"category": "track.stop"}, **beside}
    message = sent("fcm", **RICH)[1]["message"]
    assert message["notification"] == {"title": "Sent", "image": IMAGE}
    assert message["android"]["notification"] == {"tag": ID, "sound": "bell.wav", "notification_count": 120}
    assert json.loads(message["data"]["actions"]) == ACTIONS
    shown = sent("huawei", **RICH)[1]["payload"]["notification"]
    assert (shown["badge"], shown["image"], shown["sound"]) == ({"setNum": 99}, IMAGE, "bell.wav")
    assert shown["clickAction"]["data"] == beside
    assert "sound" not in sent("huawei", replace(content("huawei", **RICH), urgent=False))[1]["payload"]["notification"]
    assert sent("webpush", **RICH)[1] == {"title": "Sent", "badge": 120, **beside}


@pytest.mark.parametrize(
    "fields",
    [
        RICH,
        {"title": "Sent", "badge": 0},
        {"silent": True},
        {"title": "Sent", "overrides": {"apns": {"aps": {"alert": {"subtitle": "42"}, "sound": None}, "own": [1]}}},
    ],
)
def test_an_iphone_gets_the_same_through_fcm_as_through_apns(sent, fields):
    (headers, payload), message = sent("apns", **fields), sent("fcm", **fields)[1]["message"]
    passed_on = message["apns"]["payload"]
    if "notification" in message:
        passed_on["aps"].setdefault("alert", {"title": message["notification"]["title"]})
    passed_on |= {name: json.loads(one) if name == "actions" else one for name, one in message["data"].items()}
    del headers["apns-topic"]
    assert (message["apns"]["headers"], passed_on) == (headers, payload)


def test_a_silent_notification_shows_nothing(sent):
    silent, beside = {"silent": True, "data": {"n": 1}}, {"id": ID, "data": {"n": 1}}
    headers, payload = sent("apns", **silent)
    assert (headers["apns-push-type"], headers["apns-priority"]) == ("background", "5")
    assert payload == {"aps": {"content-available": 1}, **beside}
    message = sent("fcm", **silent)[1]["message"]
    assert "notification" not in message.keys() | message["android"].keys()
    headers, message = sent("huawei", **silent)
    assert (headers["push-type"], json.loads(message["payload"]["extraData"])) == ("6", beside)
    assert not list(shorter_versions(content("apns", silent=True, data={"n": 3_000 * "x"})))


@pytest.mark.parametrize(
    ("kind", "patch"),
    [
        ("apns", {"id": "other"}),
        ("webpush", {"id": None}),
        ("fcm", {"token": "other", "fid": "other", "topic": "all", "condition": "'a' in topics"}),
        ("fcm", {"data": {"id": "other"}, "android": {"restrictedPackageName": "other", "data": {"a": "b"}}}),
        ("fcm", {"data": None, "apns": {"headers": {"APNS-Topic": "other"}, "payload": {"id": "other"}}}),
        ("huawei", {"target": {"token": ["other"]}, "payload": {"notification": {"clickAction": {"data": "x"}}}}),
        ("huawei", {"target": None, "payload": []}),
    ],
)
def test_overrides_change_neither_token_nor_app_nor_id(sent, kind, patch):
    assert sent(kind, title="Sent", overrides={kind: patch}) == sent(kind, title="Sent")


def test_overrides_are_merged_last_and_those_of_a_name_after_those_of_its_kind(sent):
    overrides = {
        "apns": {"aps": {"thread-id": "orders", "badge": 1, "sound": None}},
        "seller": {"aps": {"badge": 2}},
        "buyer": {"aps": {"badge": 3}},
    }
    aps = sent("apns", content("apns", "seller", title="Sent", badge=7, overrides=overrides))[1]["aps"]
    assert aps == {"alert": {"title": "Sent"}, "mutable-content": 1, "thread-id": "orders", "badge": 2}


def test_shortening_gives_up_a_long_image_before_data():
    *_, shortest = shorter_versions(content("fcm", title="Sent", image=IMAGE + 2_500 * "x", data={"n": 1}))
    assert (shortest.image, shortest.data, shortest.title) == (None, {"n": 1}, "Sent")


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"badge": -1}, "a badge is"),
        ({"badge": True}, "a badge is"),
        ({"image": "javascript:alert(1)"}, "an image is"),
        ({"image": IMAGE + 3_100 * "x"}, "largest field is image"),
        ({"actions": [{"id": "a", "title": "A", "url": "JavaScript:1"}]}, "not a javascript: URL"),
        ({"actions": 2 * ACTIONS[:1]}, "the same id"),
        ({"actions": 2 * ACTIONS}, "up to 3"),
        ({"overrides": {"aps": "x"}}, "a JSON object for each provider"),
        ({"silent": True}, "has no title"),
        ({"title": "", "silent": True, "wake_after": 0}, "has no wake_after"),
        ({"template": "t"}, "takes its title and body from there"),
        ({"args": {"a": 1}}, "only with a template"),
        ({"title": "", "template": "t", "args": {"a": None}}, "the argument a must be"),
    ],
)
def test_a_wrong_field_is_refused_with_the_cause(fields, cause):
    with pytest.raises(BadRequest, match=cause):
        Notification(**{"title": "Sent", **fields})
