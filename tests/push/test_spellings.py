"""Two spellings of one address are one device, with one owner, whichever release has registered them."""

import itertools

import pytest
from push.memory_pipeline import MemoryPipeline

from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import compact_json
from lanyinglog.format.tables import put
from lanyinglog.push import names
from lanyinglog.push.notifications.commands import CommandType, command
from lanyinglog.push.notifications.profiles import SILENT_S_MAX, Device, device_id, owner_row
from lanyinglog.push.notifications.registrations import parse_token, registration_batch

KEYS = {
    "p256dh": "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
    "auth": "BTBZMqHH6r4Tts7J_aSIgg",
}
PHONE, BROWSER = "ab12cd34" * 8, "https://push.example/a:b?c=%2b"
SPELLINGS = {
    "apns": [PHONE, PHONE.upper(), PHONE.replace("a", "A"), PHONE.replace("b", "B")],
    "webpush": [
        BROWSER,
        "HTTPS://Push.Example/a:b?c=%2b",
        "https://push.example.:443/a:b?c=%2b",
        "https://push.example/%61%3Ab?c=%2B",
    ],
}
PAIRS = [(name, *pair) for name, tokens in SPELLINGS.items() for pair in itertools.permutations(tokens, 2)]


def given(provider, token):
    return {"endpoint": token, "keys": KEYS} if provider == "webpush" else token


def register(pipeline, user, provider, token):
    registration, batch = registration_batch(user, provider, given(provider, token), zone=None, random="r")
    pipeline.publish(*batch)
    return registration.device


def register_as_released(pipeline, user, provider, token):
    """What a client of c67188f7 publishes."""
    id, keys = device_id(provider, token), KEYS if provider == "webpush" else None
    message = command(CommandType.REGISTER, user, provider=provider, token=token, keys=keys, secret="s")
    pipeline.publish(put(names.TOKENS_TABLE, id, compact_json(owner_row(id, user))), message)
    return id


@pytest.mark.parametrize("clients", list(itertools.product([register, register_as_released], repeat=2)))
def test_the_later_user_has_the_device(clients):
    for provider, *tokens in PAIRS:
        pipeline = MemoryPipeline()
        for user, client, token in zip(("anna", "bob"), clients, tokens, strict=True):
            client(pipeline, user, provider, token)
        for user in ("anna", "bob"):
            pipeline.notify(user, user)
        pipeline.run()
        assert (pipeline.titles, pipeline.profile("anna").devices) == (["bob"], {}), tokens
        clients[0](pipeline, "anna", provider, tokens[0])
        for user in ("anna", "bob"):
            pipeline.notify(user, user)
        pipeline.run()
        assert pipeline.titles == ["bob", "anna"], tokens


def test_a_job_that_is_queued_already_is_stopped_before_the_planner_has_run():
    for provider, first, second in PAIRS:
        pipeline = MemoryPipeline()
        register(pipeline, "anna", provider, first)
        pipeline.notify("anna", "Private")
        pipeline.plan()
        register(pipeline, "bob", provider, second)
        pipeline.send()
        assert not pipeline.sent, second


@pytest.mark.parametrize("client", [register, register_as_released])
@pytest.mark.parametrize("kept", [0, 1])
def test_one_user_has_one_device_which_either_id_removes_and_no_row_stays(client, kept):
    for provider, first, second in PAIRS:
        pipeline = MemoryPipeline()
        ids = [client(pipeline, "carl", provider, first)]
        pipeline.notify("carl", "Queued")
        pipeline.plan()
        ids.append(client(pipeline, "carl", provider, second))
        pipeline.plan()
        pipeline.notify("carl", "Later")
        pipeline.run()
        assert pipeline.titles == ["Queued", "Later"]
        pipeline.command("unregister", "carl", device=ids[kept])
        pipeline.run()
        assert not pipeline.profile("carl").devices
        pipeline.run(SILENT_S_MAX + 2 * 86_400)
        assert not pipeline.tables[names.TOKENS_TABLE]


def test_a_stored_profile_with_both_spellings_has_one_device():
    pipeline, tokens = MemoryPipeline(), (PHONE.upper(), PHONE)
    stored = [Device(device_id("apns", one), "apns", one, {}, at, pipeline.now) for at, one in enumerate(tokens)]
    pipeline.put(names.USERS_TABLE, names.profile_key("carl"), {"devices": [one.to_row() for one in stored]})
    pipeline.notify("carl", "Once")
    pipeline.run()
    assert [token for _, _, token, _ in pipeline.sent] == [PHONE]
    pipeline.command("unregister", "carl", device=stored[0].id)
    pipeline.run()
    assert not pipeline.profile("carl").devices


@pytest.mark.parametrize(
    ("provider", "first", "second"),
    [("fcm", "aB", "ab"), ("huawei", "aB", "ab"), ("webpush", BROWSER, BROWSER.replace("a:b", "A:b"))],
)
def test_letter_case_tells_other_addresses_apart(provider, first, second):
    pipeline = MemoryPipeline()
    for token in (first, second):
        register(pipeline, "carl", provider, token)
    pipeline.run()
    assert len(pipeline.profile("carl").devices) == 2


@pytest.mark.parametrize(
    ("provider", "token"),
    [
        *(("apns", one) for one in (f"<{PHONE}>", f"{PHONE[:8]} {PHONE[8:]}", f"0x{PHONE}", f"{PHONE}\n")),
        *(("webpush", one) for one in (f"{BROWSER}#x", f" {BROWSER}", f"{BROWSER}\n", "https://me@push.example/a")),
        *itertools.product(("fcm", "huawei"), (" a", "a\n", "a\u00a0", "\ufeffa")),
    ],
)
def test_a_token_with_other_characters_around_it_is_refused(provider, token):
    with pytest.raises(BadRequest, match=f"no device of {provider}"):
        parse_token(provider, given(provider, token))
