"""The provider ``http``: its requests, and what each answer means."""

import base64
import json
import time
from dataclasses import replace

import pytest
from standardwebhooks import Webhook
from support.webhook_receiver import receiving

from lanyinglog.errors import ConfigError
from lanyinglog.push.providers.base import HttpResponse, PushContent, Recipient
from lanyinglog.push.providers.catalog import create_provider
from lanyinglog.pusher.provider_file import ProviderEntry, editing_providers, read_providers
from lanyinglog.pusher.provider_trial import send_trial
from lanyinglog.pusher.settings import PusherSettings

SECRET = "whsec_" + base64.b64encode(bytes(range(250, 218, -1))).decode()
SETTINGS = {"url": "https://api.shop.example/wake/s3cret", "secret_file": f"{SECRET}\r\n"}
DEVICES = [Recipient("a"), Recipient("b"), Recipient("ab")]
CONTENT = PushContent("18f5b63253e5b71f", "已发货", time.time() + 86_400)


def posted(content, devices=DEVICES):
    request = create_provider("http", SETTINGS).request(content, devices, time.time())
    return Webhook(SECRET).verify(request.body, dict(request.headers)), request.headers["webhook-id"]


def test_the_body_is_signed_and_has_only_what_is_set():
    body, _ = posted(CONTENT)
    assert 0 < body.pop("ttl") <= 86_400
    assert body == {"id": CONTENT.id, "title": "已发货", "tokens": ["a", "b", "ab"]}
    fields = {"body": "b", "sound": "s", "badge": 0, "silent": True, "vendor": {"classification": "1"}}
    fields |= {"template_id": "T", "template_args": {"n": "1"}, "data": {"order": 42}}
    assert posted(replace(CONTENT, **fields))[0].items() >= fields.items()


def test_while_a_secret_is_replaced_a_receiver_may_have_either():
    new = "whsec_" + base64.b64encode(bytes(32)).decode()
    provider = create_provider("http", SETTINGS | {"secret_file": f"{SECRET}\r\n{new}\n"})
    request = provider.request(CONTENT, DEVICES, time.time())
    assert [Webhook(one).verify(request.body, dict(request.headers))["id"] for one in (SECRET, new)] == [CONTENT.id] * 2


def test_overrides_reach_no_other_device():
    body, _ = posted(replace(CONTENT, overrides={"tokens": ["stranger"], "id": None, "title": "other"}))
    assert (body["tokens"], body["id"], body["title"]) == (["a", "b", "ab"], CONTENT.id, "other")


def test_tokens_that_are_grouped_differently_keep_the_id_but_not_the_header():
    (whole, header), (part, other_header) = posted(CONTENT), posted(CONTENT, DEVICES[:1])
    assert whole["id"] == part["id"] and posted(CONTENT)[1] == header != other_header


@pytest.mark.parametrize(
    ("status", "body", "verdicts"),
    [
        (204, "", "sent sent sent"),
        (200, "<html>", "sent sent sent"),
        (200, {"gone": ["a", "stranger"], "retry": ["b"]}, "gone retry sent"),
        (200, {"gone": ["a"], "retry": ["a"]}, "retry sent sent"),
        *((200, {"gone": malformed}, "sent sent sent") for malformed in ("ab", {"a": 1}, ["a", 1], ["a", []], True)),
        (200, {"gone": {"0": "a"}, "retry": {"1": "b"}}, "gone retry sent"),
        *((200, {"retry": nothing}, "sent sent sent") for nothing in (None, False, 0, {}, [])),
        *((200, {"retry": malformed}, "retry retry retry") for malformed in ("a", {"a": "busy"}, ["a", 1], True)),
        (200, 'Notice: x {"retry": ["a"]}', "retry retry retry"),
        (200, 'Notice: x {"retry": []}', "sent sent sent"),
        (200, ["a"], "sent sent sent"),
        *((status, {"gone": ["a"]}, "halt halt halt") for status in (401, 403, 404)),
        (422, {"gone": ["a"]}, "fail fail fail"),
        *((status, {"gone": ["a"]}, "retry retry retry") for status in (302, 400, 410, 413, 429, 500, 503)),
    ],
)
def test_what_an_answer_means(status, body, verdicts):
    response = HttpResponse(
        status, {"retry-after": "7"}, (body if isinstance(body, str) else json.dumps(body)).encode()
    )
    results = create_provider("http", SETTINGS).outcome(response, DEVICES, 0)
    assert [result.verdict for result in results] == verdicts.split()
    assert all(result.retry_after_s == 7 for result in results if result.verdict == "retry")


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"url": "api.shop.example/wake"}, "begins with https://"),
        ({"secret_file": f"{SECRET}\n" * 3}, "has 3 secrets"),
        ({"secret_file": f"{SECRET}\nwhsec_c2hvcnQ="}, "openssl rand"),
        *(({"secret_file": secret}, "openssl rand") for secret in ("", "whsec_c2hvcnQ=", "not base64!", "whsec_密")),
    ],
)
def test_wrong_settings_are_named(settings, cause):
    with pytest.raises(ConfigError, match=cause):
        create_provider("http", SETTINGS | settings)


def test_neither_the_secret_nor_the_path_is_shown():
    assert create_provider("http", SETTINGS).describe() == {"server": "https://api.shop.example"}


def test_a_trial_of_a_private_server_names_the_setting_that_allows_it(tmp_path):
    with receiving() as receiver:
        provider = create_provider("http", SETTINGS | {"url": receiver.url})
        [result] = send_trial(PusherSettings(directory=tmp_path), "jpush", provider, DEVICES[:1], CONTENT)
    assert "allow_networks" in result.reason and not receiver.requests


def test_a_provider_that_an_earlier_release_has_named_http_keeps_its_kind(tmp_path):
    with editing_providers(tmp_path) as entries:
        entries["http"] = ProviderEntry({}, kind="console")
    assert read_providers(tmp_path)["http"].kind == "console"
