"""WeChat's subscription messages, with real requests to the mock."""

import json
from dataclasses import replace

import pytest
from mock_providers import WECHAT_APP
from support.push.makers import running, send, sent, word_for  # noqa: F401 - a fixture

from lanyinglog.errors import ConfigError
from lanyinglog.push.http import HttpResponse
from lanyinglog.push.notifications.templates import Template
from lanyinglog.push.providers.base import PushContent, Recipient
from lanyinglog.push.providers.catalog import create_provider
from lanyinglog.push.sending.pacing import WINDOW_USERS, ProviderHealth
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers, read_providers
from lanyinglog.pusher.provider_trial import trial_content

ID, TEMPLATE = "0123456789abcdef", WECHAT_APP["template"]
CONTENT = PushContent(ID, "已发货", 2**31 - 1, template_id=TEMPLATE, template_args={"thing1": "绿茶"})


@pytest.fixture
def mock(running):  # noqa: F811
    running.reset()
    return running


@pytest.mark.parametrize(
    ("url", "overrides", "page"),
    [
        ("/pages/order?id=42#top", None, f"pages/order?id=42&notification_id={ID}"),
        ("/orders/42", {"page": "pages/order", "touser": "bob"}, f"pages/order?notification_id={ID}"),
        *((url, None, None) for url in (None, "/", "https://shop.example/a", "//shop.example", "shop://order")),
    ],
)
def test_the_page_keeps_its_own_parameters_and_gets_the_id(mock, url, overrides, page):
    message = sent(mock, "wechat", replace(CONTENT, url=url, overrides=overrides))
    assert message.pop("page", None) == page
    assert message == {"touser": "anna", "template_id": TEMPLATE, "data": {"thing1": {"value": "绿茶"}}}


def test_each_text_is_fitted_to_its_type_and_no_number_is_cut(mock):
    cases = {
        "thing1": ("茶" * 21, "茶" * 19 + "…"),
        "thing2": ("茶" * 20, "茶" * 20),
        "thing03": ("语文\r\n数学\t3\n", "语文 数学 3"),
        "name1": ("李" * 11, "李" * 10),
        "name2": ("a" * 21, "a" * 20),
        "phrase1": ("正在配送途中", "正在配送途"),
        "character_string1": ("7" * 32, "7" * 32),
        "character_string2": ("7" * 33, "7" * 29 + "..."),
        "number1": ("7" * 33 + "\n", "7" * 33),
    }
    args = {field: given for field, (given, _) in cases.items()}
    values = sent(mock, "wechat", replace(CONTENT, template_args=args))["data"]
    assert values == {field: {"value": fitted} for field, (_, fitted) in cases.items()}


def test_backend_only_is_announced(mock):
    for settings, announced in (({}, "yes"), ({"backend_only": True}, "yes"), ({"backend_only": False}, "no")):
        assert create_provider("wechat", mock.settings("wechat") | settings).describe()["backend_only"] == announced


def test_no_login_voids_the_token_of_others_and_no_request_prints_it(mock):
    provider = create_provider("wechat", mock.settings("wechat"))
    first = provider.login_request(0)
    provider.login_outcome(HttpResponse(200, {}, b'{"access_token": "SECRET&", "expires_in": 345}'), 0)
    request = provider.request(CONTENT, [Recipient("anna")], 0)
    assert request.url.endswith("?access_token=SECRET%26") and "SECRET" not in f"{request} {provider.describe()}"
    assert provider.login_request(300) is None and provider.login_request(340) == first
    provider.renew(1)
    assert provider.login_request(1) == first
    assert first.url.endswith("/cgi-bin/stable_token") and "force_refresh" not in json.loads(first.body)


@pytest.mark.parametrize(
    ("answer", "word", "state"),
    [
        *((code, "fail", None) for code in ("43101", "40037", "41030", "47003")),
        ("40003", "fail suspect suspend", "rejected"),
        ("45009", "retry app", None),
        *((answer, "retry", "unavailable") for answer in ("-1", "502", "reset")),
        ("42001", "halt", "halted"),
    ],
)
def test_an_answer_that_all_users_get_blames_the_right_party_and_quotes_no_token(mock, answer, word, state):
    mock.answer("wechat", answer)
    [result], health = send(mock, "wechat", CONTENT), ProviderHealth()
    for user in range(WINDOW_USERS):
        health.record(str(user), result, 0)
    assert (word_for(result), health.problem and health.problem.state) == (word, state)
    assert "mock-wechat" not in result.reason and result.reason.endswith(": thing1") == (answer == "47003")


def test_wrong_settings_are_named(mock):
    for setting, value in (("app_id", "wx999"), ("secret_file", "another-secret")):
        [result] = send(mock, "wechat", CONTENT, **{setting: value})
        assert result.verdict == "halt" and setting.replace("_", "-") in result.reason
    with pytest.raises(ConfigError, match="begins with wx"):
        create_provider("wechat", mock.settings("wechat") | {"app_id": "gh_0123456789ab"})


def test_a_trial_has_the_template_of_its_providers_name(mock):
    template = Template.of("shipped", {"zh": {"title": "{thing1}"}}, None, {"wechat": "other", "shop": TEMPLATE})
    content = trial_content("shop", "wechat", {}, template, {"thing1": "绿茶"})
    assert sent(mock, "wechat", content)["data"] == {"thing1": {"value": "绿茶"}}


def test_a_provider_that_an_earlier_release_has_named_wechat_keeps_its_kind(tmp_path):
    with editing_providers(tmp_path) as entries:
        entries["wechat"] = ProviderEntry({}, kind="console")
    assert read_providers(tmp_path)["wechat"].kind == "console"
