"""The channels of Android's makers, with real requests to their mocks."""

import json
import re
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from mock_providers import APP, MAKERS, MAKERS_APP
from support.push.makers import AWKWARD, CONTENT, send, sent, word_for
from support.push.makers import running as running

from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.push.http import HttpResponse
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.vendor_categories import check_settings, settings_for
from lanyinglog.push.providers.base import Recipient
from lanyinglog.push.providers.catalog import create_provider, provider_class
from lanyinglog.push.providers.makers.codes import renewal_at
from lanyinglog.push.providers.makers.meizu import TOKEN_CODES, signature
from lanyinglog.push.providers.makers.texts import cut, width

RICH = replace(
    CONTENT,
    badge=120,
    image="https://shop.example/a.png",
    sound="bell.wav",
    actions=[{"id": "track", "title": "Track"}],
)
ACTIVITY = f"{APP}.PushActivity"
SHOWN = {
    "xiaomi": lambda sent: (sent["title"], sent["description"], json.loads(sent["payload"])),
    "oppo": lambda sent: (sent["title"], sent["content"], json.loads(sent["action_parameters"])),
    "vivo": lambda sent: (sent["title"], sent["content"], sent["clientCustomMap"]),
    "meizu": lambda sent: (*map(sent["noticeBarInfo"].get, ("title", "content")), sent["clickTypeInfo"]["parameters"]),
    **dict.fromkeys(
        ("honor", "huawei-android"),
        lambda sent: (*map(sent["android"]["notification"].get, ("title", "body")), json.loads(sent["data"])),
    ),
}
"""The title, the body, and what the app gets."""


@pytest.fixture
def mock(running):
    running.reset()
    return running


@pytest.mark.parametrize("name", MAKERS)
def test_text_stays_text_and_the_app_gets_the_id(mock, name):
    title, body, extras = SHOWN[name](sent(mock, name, RICH, activity=ACTIVITY))
    assert (title, body) == (AWKWARD, AWKWARD)
    assert json.loads(extras.pop("data")) == CONTENT.data
    assert extras == {"id": CONTENT.id, "url": CONTENT.url, "collapse": "order-42"}


@pytest.mark.parametrize("name", MAKERS)
@pytest.mark.parametrize("character", ["a", "订", "😀"])
def test_long_texts_and_extreme_ttls_fit_the_makers_limits(mock, name, character):
    long = replace(CONTENT, title=character * 210, body=character * 210, expires_at=0)
    title, body, _ = SHOWN[name](sent(mock, name, long))
    assert set(title + body) <= {character, "…"} and len(title) >= 9
    assert SHOWN[name](sent(mock, name, replace(CONTENT, title="Hi", body="")))[1] == "Hi"


@pytest.mark.parametrize(
    ("text", "most", "expected"),
    [
        ("abcde", 5, "abcde"),
        ("abcdef", 5, "abcd…"),
        ("abc😀😀", 5, "abc…"),
        ("abce\u0301f", 5, "abc…"),
        ("a👨\u200d👩\u200d👧", 7, "a…"),
        ("a👍🏽b", 5, "a…"),
        ("🇨🇳🇸🇬", 7, "🇨🇳…"),
        ("e" + "\u0301" * 9, 3, "e\u0301…"),
    ],
)
def test_a_text_is_cut_between_characters(text, most, expected):
    assert cut(text, most) == expected


def test_vivo_counts_a_chinese_character_twice_and_refuses_data_that_does_not_fit(mock):
    assert cut("订" * 21, 40, width) == "订" * 19 + "…"
    [result] = send(mock, "vivo", replace(CONTENT, data={"a": "x" * 1_024}))
    assert word_for(result) == "fail" and "vivo takes 1,024" in result.reason and not mock.records()


def test_an_intent_has_the_id_and_the_url_as_text(mock):
    def parts(url):
        uri = sent(mock, "xiaomi", replace(CONTENT, url=url), activity=ACTIVITY)["extra.intent_uri"]
        return [unquote(part) for part in uri.removeprefix("intent:#Intent;").split(";")]

    assert parts(CONTENT.url) == [f"component={APP}/{ACTIVITY}", f"S.id={CONTENT.id}", f"S.url={CONTENT.url}", "end"]
    assert parts("/" + "订" * 200) == [f"component={APP}/{ACTIVITY}", f"S.id={CONTENT.id}", "end"]


def test_rich_fields_reach_the_makers_that_have_them(mock):
    assert sent(mock, "xiaomi", RICH)["extra.sound_uri"] == f"android.resource://{APP}/raw/bell"
    huawei, honor = (
        sent(mock, name, RICH, launcher=ACTIVITY)["android"]["notification"] for name in ("huawei-android", "honor")
    )
    assert (huawei["badge"], huawei["sound"]) == ({"class": ACTIVITY, "set_num": 99}, "/raw/bell")
    assert honor["badge"] == {"badgeClass": ACTIVITY, "setNum": 99}
    for shown in (huawei, honor):
        assert shown["image"] == RICH.image
        assert json.loads(shown["buttons"][0]["data"]) == {"id": RICH.id, "action": "track", "url": RICH.url}


def test_only_huawei_and_honor_take_silent_notifications(mock):
    takers = [name for name in MAKERS if create_provider(name, mock.settings(name)).takes_silent]
    assert takers == ["honor", "huawei-android"]
    for name in takers:
        assert "notification" not in sent(mock, name, replace(CONTENT, title="", body="", silent=True))["android"]


@pytest.mark.parametrize(
    ("name", "vendor", "code"),
    [
        ("xiaomi", {"channel_id": "1042"}, "200001"),
        ("oppo", {"category": "ORDER", "notify_level": "2"}, "33"),
        ("vivo", {"category": "ORDER"}, "10070"),
        ("honor", {"importance": "NORMAL"}, "1"),
        ("meizu", {"noticeMsgType": "1"}, "110019"),
        ("huawei-android", {"category": "EXPRESS"}, "1"),
    ],
)
def test_a_message_is_marketing_unless_its_category_says_otherwise(mock, name, vendor, code):
    check_settings(name, name, vendor)
    mock.answer(name, code, "marketing")
    assert code in send(mock, name)[0].reason
    sent(mock, name, replace(CONTENT, vendor=vendor))


@pytest.mark.parametrize(
    ("name", "overrides"),
    [
        ("xiaomi", {"registration_id": "bob", "restricted_package_name": "a.b", "payload": "{}", "extra.x": 7}),
        ("oppo", {"action_parameters": None, "target_value": "bob", "sub_title": 7}),
        ("vivo", {"regId": "bob", "appId": 1, "clientCustomMap": None, "pushMode": 7}),
        ("honor", {"token": ["bob"], "data": "{}", "android": {"biTag": 7}}),
        ("meizu", {"clickTypeInfo": {"parameters": {"id": "1"}}, "vipInfo": {"subtitle": 7}}),
        ("huawei-android", {"token": ["bob"], "data": "{}", "android": {"bi_tag": 7}}),
    ],
)
def test_overrides_change_neither_the_device_nor_the_app_nor_the_id(mock, name, overrides):
    assert sent(mock, name) != sent(mock, name, replace(CONTENT, overrides=overrides))
    assert {(one["token"], one["id"]) for one in mock.records()} == {("anna", CONTENT.id)}


@pytest.mark.parametrize("name", ["xiaomi", "oppo", "meizu"])
def test_a_token_cannot_name_several_devices(mock, name):
    send(mock, name, tokens=["anna,bob;carl"])
    assert [one["token"] for one in mock.records()] == ["anna%2Cbob%3Bcarl"]


ANSWERS = {
    "xiaomi": {
        "66007": "fail suspect suspend", "65003": "fail", "10002": "retry", "200002": "retry slow_down",
        "200001": "retry app", "22001": "halt",
    },
    "oppo": {"41": "fail suspect", "-1": "retry", "13": "retry slow_down", "33": "retry app", "11": "halt"},
    "vivo": {
        "10302.2": "fail suspend", "10302.4": "fail suspect", "10302": "fail suspect",
        "10072": "retry slow_down", "10071": "retry app", "10073": "retry app", "10205": "halt",
    },
    "honor": {"401": "halt"},
    "meizu": {"110010": "retry slow_down", "110019": "retry app", "110002": "fail suspect", "110009": "halt"},
    "huawei-android": {"illegal_tokens": "fail suspect suspend", "81000001": "retry", "80300002": "halt"},
}  # fmt: skip


@pytest.mark.parametrize("name", MAKERS)
def test_each_code_has_its_result_and_an_unknown_one_removes_no_device(mock, name):
    expected, found = ANSWERS[name] | {"987654": "fail suspect", "502": "retry", "429": "retry slow_down"}, {}
    for answer in expected:
        mock.answer(name, answer)
        found[answer] = word_for(*send(mock, name))
    assert found == expected


@pytest.mark.parametrize(
    ("name", "answer", "expected"),
    [
        ("xiaomi", "bad_regids", "fail suspect suspend"),
        ("oppo", "token.10000", "fail suspect suspend"),
        ("oppo", "token.33", "retry app"),
        ("oppo", "token.987", "fail suspect"),
        ("honor", "expireTokens", "fail suspend"),
        ("honor", "failTokens", "fail suspect"),
        ("huawei-android", "illegal_tokens", "fail suspect suspend"),
        ("meizu", "token.110002", "gone"),
        ("meizu", "token.110010", "fail"),
        ("meizu", "token.110011", "retry device"),
        ("meizu", "token.987", "fail suspect"),
    ],
)
def test_a_verdict_on_one_token_leaves_the_others_sent(mock, name, answer, expected):
    mock.answer(name, answer, "bob")
    assert list(map(word_for, send(mock, name, tokens=["anna", "bob", "carl"]))) == ["sent", expected, "sent"]


def test_a_code_that_blames_one_of_several_tokens_suspends_only_that(mock):
    mock.answer("xiaomi", "66007", "bob")
    assert list(map(word_for, send(mock, "xiaomi", tokens=["anna", "bob"]))) == ["sent", "fail suspect suspend"]


@pytest.mark.parametrize("name", MAKERS)
@pytest.mark.parametrize("body", [b"", b"<html>", b"[]", b'{"code": {"a": "anna"}, "result": [], "invalidUser": 1}'])
def test_an_answer_that_cannot_be_read_is_retried_unless_it_has_a_code(mock, name, body):
    [result] = create_provider(name, mock.settings(name)).outcome(HttpResponse(200, {}, body), [Recipient("anna")], 0)
    assert word_for(result) == ("fail suspect" if b"code" in body else "retry") and "anna" not in result.reason


@pytest.mark.parametrize(
    ("name", "expired"), [("oppo", "11"), ("vivo", "10000"), ("honor", "401"), ("huawei-android", "80200003")]
)
def test_an_access_token_is_kept_until_it_is_refused_or_old(mock, name, expired):
    mock.answer(name, expired, times=1)
    sent(mock, name)
    assert mock.logins() == 2
    provider = create_provider(name, mock.settings(name))
    assert urlsplit(provider.login_request(0).url).hostname == "127.0.0.1"
    answer = {"access_token": "a", "authToken": "a", "data": {"auth_token": "a"}, "expires_in": 3_600}
    assert provider.login_outcome(HttpResponse(200, {}, json.dumps(answer).encode()), 0) is None
    assert provider.login_request(3_000) is None and provider.login_request(3_600) is not None
    assert provider.login_outcome(HttpResponse(503, {}, b""), 0).verdict == "retry"


@pytest.mark.parametrize("name", MAKERS)
def test_a_wrong_secret_halts_and_is_shown_nowhere(mock, name):
    [result] = send(mock, name, secret_file="another-secret")
    assert result.verdict == "halt" and "--secret-file" in result.reason and "another-secret" not in result.reason
    assert MAKERS_APP["secret"] not in str(create_provider(name, mock.settings(name)).describe())


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"secret_file": " \n"}, "is empty"),
        ({"secret_file": "-----BEGIN PRIVATE KEY-----\nhush"}, "PEM"),
        ({"secret_file": '{"client": "hush"}'}, "JSON"),
        ({"secret_file": "hush1234\nhush5678"}, "several lines"),
        ({"secret_file": '"hush1234"'}, "quotation marks"),
        ({"secret_file": "AppSecret=hush1234"}, "a name before"),
        ({"secret_file": "AppSecret：hush1234"}, "a name before"),
        ({"secret_file": "hush****1234"}, "masked"),
        ({"secret_file": "hush\u200b1234"}, "not ASCII"),
        ({"secret_file": "hush"}, "too short"),
        ({"secret_file": "hush1234", "app_key": "hush1234"}, "ID or key instead"),
        ({"app_id": "hush1234"}, "--app-id must be a number"),
        ({"app": "shop"}, "--app must be a package name"),
        ({"activity": "a.B;end"}, "--activity must be the full name of a class"),
    ],
)
def test_a_wrong_file_or_option_gets_an_error_that_names_the_cause(mock, settings, cause):
    with pytest.raises(ConfigError, match=cause) as raised:
        create_provider("vivo", mock.settings("vivo") | settings)
    assert "hush" not in raised.value.message


def test_the_signature_is_that_of_the_example_in_meizus_specification():
    message = '{"title":"title","content":"content","pushTimeInfo":{"offLine":1,"validTime":24}}'
    form = {"appId": "10000", "pushIds": "RA50c6348036344485d01776773577c64740465480a6b", "messageJson": message}
    assert signature(form, "<APP_SECRET>") == "ac076ff25d9900015a681cb5172aa53b"


@pytest.mark.parametrize(
    ("hour", "now", "expected"),
    [
        (0, "04T09:00", "05T00:00"),
        (0, "04T23:59", "05T00:00"),
        (0, "05T00:01", "05T00:10"),
        (7, "05T02:00", "05T07:00"),
    ],
)
def test_a_quota_is_renewed_by_the_clock_of_beijing_which_may_lag(hour, now, expected):
    now, expected = (datetime.fromisoformat(f"2027-01-{one}+08:00").timestamp() for one in (now, expected))
    assert renewal_at(hour, now + 0.3) == expected


def test_the_settings_of_a_providers_name_go_before_those_of_its_kind():
    vendor = {"oppo": {"category": "ORDER", "notify_level": 2}, "seller": {"category": "IM"}, "vivo": {}}
    category = Category.from_json(json.loads(json.dumps(Category.of("orders", vendor=vendor).to_json())))
    assert settings_for(category.vendor, "seller", "oppo") == {"category": "IM", "notify_level": "2"}
    assert list(category.vendor) == ["oppo", "seller"] and "vendor" not in Category("offers").to_json()


@pytest.mark.parametrize(
    "vendor",
    ["xiaomi", {"xiaomi": "1"}, {"Xiaomi": {"a": "1"}}, {"a": {"b c": "1"}}, {"a": {"b": "\n"}}, {"a": {"b": True}}],
)
def test_malformed_vendor_settings_are_refused(vendor):
    with pytest.raises(BadRequest):
        Category.of("orders", vendor=vendor)


def test_the_manual_has_each_code_under_its_result():
    page = Path(__file__).resolve().parents[2] / "docs/reference/providers.md"
    manual = page.read_text().partition("### The makers' answers")[2]
    tables = {f"`{name}`": provider_class(name).codes for name in (*MAKERS, "wechat")}
    tables["`meizu`, for one token"] = TOKEN_CODES
    columns = ("gone", "suspend", "fail", "retry", "held", "renew", "halt")
    for title, codes in tables.items():
        listed = {}
        for column, cell in zip(columns, manual.partition(f"\n| {title} |")[2].split("|"), strict=False):
            for code, last, star in re.findall(r"(-?[\w.]+)(?:-(\d+))?`?(\\\*)?", cell):
                listed |= dict.fromkeys(
                    map(str, range(int(code), int(last) + 1)) if last else [code], column + star[1:]
                )
        results = {code: meaning.result for code, meaning in codes.items() if not meaning.result.skip}
        assert listed == {
            code: "suspend" if one.suspend else "held" if one.quota else one.verdict + "*" * one.suspect
            for code, one in results.items()
        }
