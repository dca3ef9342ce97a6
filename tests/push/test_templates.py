"""Templates, languages and silent notifications, in the planner and the limiter."""

from datetime import date
from decimal import Decimal
from types import SimpleNamespace
from uuid import UUID

import pytest
from push.memory_pipeline import MemoryPipeline

from lanyinglog.diagnostics.push_checks import check_reports
from lanyinglog.errors import BadRequest
from lanyinglog.format.notifications import Notification
from lanyinglog.push import names
from lanyinglog.push.notifications.inbox import entry_of, put_for_audience
from lanyinglog.push.notifications.languages import best_language, check_language
from lanyinglog.push.notifications.profiles import Profile
from lanyinglog.push.notifications.registrations import registration_batch
from lanyinglog.push.notifications.rendering import Rendering
from lanyinglog.push.notifications.templates import LANGUAGES_MAX, Template
from lanyinglog.push.sending.outcomes import content_of
from lanyinglog.push.status import DeliveryStatus
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher.provider_trial import trial_content

SHIPPED = {
    "en": {"title": "Order {order} is on its way"},
    "zh": {"title": "订单 {order} 已发货", "actions": {"track": "查看 {order}"}},
    "de": {"title": "Bestellung {order}", "body": "{{{order}}}"},
}


@pytest.fixture
def push():
    push = MemoryPipeline()
    set_template(push, SHIPPED)
    return push


def set_template(push, languages, **options):
    push.put(names.SETUP_TABLE, names.template_key("shipped"), Template.of("shipped", languages, **options).to_json())


def register(push, user, token, language=None):
    push.publish(*registration_batch(user, "console", token, zone=None, language=language, random="r")[1])


def shipped(push, user="anna", **options):
    return push.notify(user, "", **{"template": "shipped", "args": {"order": 42}, **options})


@pytest.mark.parametrize(
    ("given", "tag"),
    [("ZH_cn", "zh-CN"), ("zh-hant-tw", "zh-Hant-TW"), ("de_DE.UTF-8", "de-DE"), ("iw", "he"), ("es-419", "es-419"),
     ("ar-EG-u-nu-latn", "ar-EG"), ("fil", "fil"), ("zh_CN_#Hant", "zh-Hant-CN"), ("th_TH_TH_#u-nu-thai", "th-TH")],
)  # fmt: skip
def test_a_language_is_read_as_platforms_give_it(given, tag):
    assert check_language(given) == tag


@pytest.mark.parametrize("given", ["cn", "jp", "Chinese", "中文", "", "en,de", "en\n", "en-", 5])
def test_what_is_no_language_is_refused_by_name(given):
    with pytest.raises(BadRequest, match="no known language") as refused:
        check_language(given)
    assert repr(given) in refused.value.message


@pytest.mark.parametrize(
    ("wanted", "order"),
    [
        ("pt-PT", ["pt-PT", "pt", "pt-BR"]),
        ("zh-CN", ["zh-CN", "zh", "zh-Hant"]),
        ("zh-TW", ["zh-TW", "zh-Hant", "zh-HK", "zh"]),
        ("zh-Hans-HK", ["zh", "zh-HK"]),
        ("nb-NO", ["nb", "no", "nn"]),
        ("fil-PH", ["fil", "tl"]),
    ],
)
def test_a_language_falls_back_to_the_nearest(wanted, order):
    for at, best in enumerate(order):
        for available in (order[at:], order[at:][::-1]):
            assert best_language((wanted,), ("en", *available)) == best
    assert best_language((wanted,), ("en",)) is None


@pytest.mark.parametrize("cap", [None, "9/day"])
@pytest.mark.parametrize(
    ("choice", "titles", "inbox"),
    [
        (None, ["订单 42 已发货", "Bestellung 42", "Order 42 is on its way"], "Bestellung 42"),
        ("ja", ["订单 42 已发货", "Bestellung 42", "Order 42 is on its way"], "Bestellung 42"),
        ("zh-SG", 3 * ["订单 42 已发货"], "订单 42 已发货"),
    ],
)
def test_the_language_is_the_users_then_the_devices_then_the_default(push, cap, choice, titles, inbox):
    push.set_category("orders", cap=cap)
    for token, language in (("a", "zh-CN"), ("b", "de-AT"), ("b", None), ("c", None)):
        register(push, "anna", token, language)
    push.prefer("anna", language=choice)
    shipped(push, category="orders", wake_after=5)
    push.run(6)
    assert (push.titles, push.inbox("anna")) == (titles, [inbox])


def test_an_argument_stays_text():
    template, text = Template.of("t", SHIPPED), r"{order} {{ \1 \g<0> <b> %s $(x)"
    track = [{"id": "track", "title": "Track", "url": "/{order}"}, {"id": "stop", "title": "{order}"}]
    asked = Notification(template="t", args={"order": text}, actions=track)
    assert template.render(asked, "de").body == "{" + text + "}"
    assert template.render(asked, "zh").actions == [track[0] | {"title": f"查看 {text}"}, track[1]]


@pytest.mark.parametrize(
    ("languages", "options", "cause"),
    [
        ({"en": {"title": "{order.id}"}}, {}, "no placeholder"),
        ({"en": {"title": "a", "body": "{n:>3}"}}, {}, "no placeholder"),
        ({"en": {"title": "a }"}}, {}, "no placeholder"),
        ({"en": {"body": "a"}}, {}, "are a title"),
        ({"en": {"title": "a", "body": 3_100 * "b"}}, {}, "in en: the texts have 3123 bytes"),
        ({"en": {"title": "\ud800"}}, {}, "not valid Unicode"),
        ({"cn": {"title": "a"}}, {}, "'cn' is no known language"),
        ({"zh-CN": {"title": "a"}, "zh_cn": {"title": "b"}}, {}, "the same language"),
        ({f"en-{n:03}": {"title": "a"} for n in range(81)}, {}, "81 languages"),
        ({f"en-{n:03}": {"title": 3_000 * "a"} for n in range(30)}, {}, "at most 65536"),
        (SHIPPED, {"default": "fr"}, "no texts in fr"),
        (SHIPPED, {"vendor_ids": {"xiaomi": "a\r\nb"}}, "a vendor's id"),
        (SHIPPED, {"vendor_ids": {f"app{n}": "1" for n in range(51)}}, "51 vendor ids"),
        ({}, {}, "needs texts by language"),
    ],
)
def test_a_wrong_template_is_refused_with_the_cause(languages, options, cause):
    with pytest.raises(BadRequest, match=cause):
        Template.of("t", languages, **options)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"template": "lost"}, "there is no template lost"),
        ({"args": {"number": 42}}, "the template shipped needs the argument order"),
        ({"args": {"order": 1_600 * "x"}}, "the template shipped in de: the notification has 3250 bytes"),
    ],
)
def test_what_cannot_be_rendered_fails_with_the_cause_and_holds_up_no_other(push, options, reason):
    register(push, "anna", "phone", "de")
    id = shipped(push, **options)
    shipped(push)
    push.run()
    [(status, given)] = push.receipts(id)
    assert status == "failed" and given.startswith(reason) and reason in push.why("anna", id)
    assert push.titles == push.inbox("anna") == ["Bestellung 42"]


MISTRANSLATED = {"en": {"title": "Order {order}"}, "de": {"title": "Bestellung {oder}"}}


@pytest.mark.parametrize("cap", [None, "9/day"])
@pytest.mark.parametrize("default", ["en", "de"])
def test_a_translation_that_cannot_be_rendered_fails_no_other_language(push, cap, default):
    push.set_category("orders", cap=cap)
    set_template(push, MISTRANSLATED, default=default)
    for user, language in (("anna", "en"), ("bob", "de"), ("carl", "en"), ("carl", "de")):
        register(push, user, user + language, language)
    ids = {user: shipped(push, user, category="orders") for user in ("anna", "bob", "carl")}
    push.run()
    assert sorted(sent[2:] for sent in push.sent) == [(token, "Order 42") for token in ("annaen", "carlde", "carlen")]
    assert [push.inbox(user) for user in ids] == [["Order 42"], [], ["Order 42"]]
    assert push.receipts(ids["bob"]) == [("failed", "the template shipped needs the argument oder")]
    [finding] = check_reports([DeliveryStatus("component", "planner", push.counts)])
    assert "for 1 of" in finding.found


@pytest.mark.parametrize("default", ["en", "de"])
def test_a_broadcast_reaches_the_inbox_in_the_languages_that_can_be_rendered(push, default):
    changes, template = Changes(), Template.of("t", MISTRANSLATED, default)
    put_for_audience(changes, "all", 16 * "1", Notification(template="t", args={"order": 42}), template)
    put_for_audience(changes, "all", 16 * "2", Notification(template="t"), template)
    push.commit(changes)
    [row] = push.tables[names.INBOX_TABLE].values()
    assert [entry_of(row).in_language((tag,)).notification.title for tag in ("en", "de")] == 2 * ["Order 42"]


@pytest.mark.parametrize(("args", "ids"), [({"order": 42}, None), ({"order": 42, "oder": 42}, {"xiaomi": "7"})])
def test_a_vendors_template_is_used_only_with_all_its_arguments(push, args, ids):
    set_template(push, {"en": {"title": "Order {order}"}, "zh": {"title": "{oder}"}}, vendor_ids={"xiaomi": "7"})
    rendering = Rendering(Notification(template="shipped", args=args), push.tables[names.SETUP_TABLE])
    wake = SimpleNamespace(id="", broadcast=None, variant=0, delayed=False, overdue=False, audience=None)
    assert rendering.fails_for(Profile()) is None
    assert rendering.job(wake, "xiaomi", "en").template_ids == ids


def test_a_providers_trial_needs_the_arguments_of_the_vendors_language():
    template = Template.of("t", {"en": {"title": "Sent"}, "zh": {"title": "{order}"}}, vendor_ids={"xiaomi": "7"})
    assert trial_content("fcm", "fcm", {}, template, {}).title == "Sent"
    with pytest.raises(BadRequest, match="needs the argument order"):
        trial_content("xiaomi", "xiaomi", {}, template, {})


def test_doctor_reports_failed_templates():
    statuses = [DeliveryStatus("component", name, {"failed": 2}) for name in ("planner", "limiter")]
    [finding] = check_reports(statuses)
    assert not finding.ok and "for 4 of" in finding.found


def test_a_change_reaches_what_waits_and_not_the_inbox(push):
    register(push, "anna", "phone")
    shipped(push, wake_after=5)
    late = shipped(push, wake_after=50)
    push.run(1)
    set_template(push, {"en": {"title": "Sent: {order}"}})
    push.run(10)
    push.put(names.SETUP_TABLE, names.template_key("shipped"), b"[damaged")
    push.run(60)
    assert (push.titles, push.inbox("anna")) == (["Sent: 42"], 2 * ["Order 42 is on its way"])
    assert push.receipts(late) == [("failed", "there is no template shipped")]


def test_a_provider_gets_its_own_id_of_the_template_with_the_arguments(push):
    register(push, "anna", "phone")
    set_template(push, SHIPPED, vendor_ids={"xiaomi": "7", "oppo": "8"})
    shipped(push)
    push.plan()
    [job] = push.take_send_jobs()
    assert (content_of(job, "xiaomi").template_id, content_of(job, "xiaomi").template_args) == ("7", {"order": "42"})
    assert (content_of(job).template_id, content_of(job).template_args) == (None, None)


def test_the_largest_broadcast_fits_into_its_row_of_the_inbox(push):
    template = Template.of("t", {f"en-Latn-{n:03}": {"title": 10 * "{a}"} for n in range(LANGUAGES_MAX)})
    changes = Changes()
    put_for_audience(changes, "all", 16 * "1", Notification(template="t", args={"a": 306 * "x"}), template)
    push.commit(changes)
    [row] = push.tables[names.INBOX_TABLE].values()
    assert entry_of(row).in_language(("en-Latn-007",)).notification.size == 3_072


def test_a_silent_notification_has_no_inbox_entry_wait_or_cap_and_obeys_the_other_rules(push):
    push.set_category("sync", cap="1/day")
    for user in ("anna", "bob"):
        register(push, user, user)
    push.prefer("bob", off=["sync"])
    silent = {"silent": True, "data": {"n": 1}, "category": "sync", "wake_after": None}
    ids = [push.notify(user, "", **silent) for user in ("anna", "anna", "bob")]
    push.run()
    assert [push.receipts(id)[0][0] for id in ids] == ["sent", "sent", "skipped"]
    assert not push.tables[names.INBOX_TABLE]
    push.notify("anna", "Shown", category="sync")
    push.run(40 * 86_400)
    assert push.titles == ["", "", "Shown"]
    assert not any(key.endswith((".index", ".history")) for key in push.tables[names.USERS_TABLE])


def test_the_receipt_opened_says_which_action(push):
    id = shipped(push)
    push.command("report", "anna", id=id, status="opened", action="track")
    push.run()
    actions = {one["status"]: one.get("action") for one in push.messages(names.RECEIPTS_TOPIC)}
    assert (actions["delivered"], actions["opened"]) == (None, "track")
    assert "with the action track" in push.why("anna", id)


@pytest.mark.parametrize(
    ("body", "warns"), [("{{name}}", True), ("{{ user.name }}", True), ("{{{name}}}", False), ("{{a, b}}", False)]
)
def test_a_placeholder_in_double_braces_gets_a_warning(body, warns):
    assert bool(Template.of("t", {"en": {"title": "Hi", "body": body}}).languages["en"].warning()) == warns


def test_decimals_uuids_and_dates_are_arguments():
    args = {"price": Decimal("19.90"), "id": UUID(int=1), "day": date(2027, 1, 4)}
    texts = {"price": "19.90", "id": "00000000-0000-0000-0000-000000000001", "day": "2027-01-04"}
    assert Notification("", template="paid", args=args).args == texts
