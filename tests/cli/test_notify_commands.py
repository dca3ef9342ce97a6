"""The commands for notifications, against one real node and a pusher."""

import json
import time
from collections.abc import Iterator

import pytest
from support.cli_process import run
from support.ports import free_port
from support.waiting import until

from lanyinglog import sync, topic_token


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory, port = str(tmp_path_factory.mktemp("push") / "cluster"), free_port()
    try:
        started = run("cluster", "start", "--dir", directory, "--port", str(port), "--nodes", "1")
        assert started.code == 0, started.err
        assert run("provider", "add", "console", "--dir", directory).code == 0
        yield f"127.0.0.1:{port}"
    finally:
        run("cluster", "stop", "--dir", directory)


def test_erasing_a_mistyped_name_warns_or_is_refused(server):
    forgot = run("user", "forget", "nobodyy", "--yes", "--format", "table", "--server", server)
    assert forgot.code == 0 and "has no devices and no notifications" in forgot.err
    escaped = f"user.{topic_token('李娜')}"
    assert run("publish", f"{escaped}.chat", "hello", "--server", server).code == 0
    purged = run("log", "purge", "user.李娜.>", "--yes", "--server", server)
    assert purged.code == 2 and "nothing was purged" in purged.err and "--format json" in purged.err
    assert run("publish", "订单.a", "hello", "--server", server).code == 0
    for exact in (f"{escaped}.>", "订单.>"):
        assert run("log", "purge", exact, "--yes", "--server", server).code == 0


def test_vendor_settings_are_changed_one_at_a_time(server):
    def change(*options):
        return run("category", "set", "orders", *options, "--server", server)

    first = change("--vendor", "xiaomi.channel_id=1042", "--vendor", "xiomi.channel_id=a=b")
    assert first.rows[0]["vendor"]["xiomi"] == {"channel_id": "a=b"} and "names xiomi," in str(first)
    change("--vendor", "xiomi.channel_id=", "--vendor", "vivo.category=ORDER")
    vendor = {"xiaomi": {"channel_id": "1042"}, "vivo": {"category": "ORDER"}}
    assert change("--cap", "9/day").rows[0]["vendor"] == vendor
    run("category", "remove", "orders", "--server", server)


def test_a_user_is_notified_by_the_rules_of_a_category_and_forgotten(server):
    def ok(*words):
        done = run(*words, "--server", server)
        assert done.code == 0, done.err
        return done

    ok("category", "set", "offers", "--cap", "1/day", "--quiet", "22:00-08:00", "--zone", "Asia/Shanghai")
    ok("category", "strict", "off")
    [rules] = ok("category", "set", "offers", "--quiet", "", "--opt-in").rows
    assert rules == {"name": "offers", "cap": "1/day", "quiet": None, "zone": "Asia/Shanghai", "opt_in": True}
    [phone] = ok("device", "add", "anna", "console", "phone").rows
    ok("user", "prefer", "anna", "--consent", "offers", "--off", "news", "--off", "offers")
    assert ok("user", "prefer", "anna", "--off", "tips", "--on", "offers").rows[0]["off"] == ["news", "tips"]
    notify = ("notify", "anna", "\x1b[2JSale", "--category", "offers", "--ttl", "1h", "--wake-after", "0")
    first, again, second = (ok(*notify, "--once", name).rows[0]["id"] for name in "aab")
    with sync.connect(server) as client, client.subscribe("$push.receipts") as messages:
        receipts = [json.loads(next(messages).payload) for _ in range(2)]
    assert {(one["id"], one["status"]) for one in receipts} == {(first, "sent"), (second, "skipped")}
    assert first == again
    heading, summary = ok("why", "anna", "--format", "table").out.decode().splitlines()
    assert heading.startswith(second) and "\x1b" not in heading
    assert summary == "skipped: the cap of 1/day for offers is reached"
    shown = ok("user", "inbox", "anna", "--format", "table").out
    assert shown.count(b"Sale") == 2 and b"\x1b[2J" not in shown
    assert [one["id"] for one in ok("device", "list", "anna").rows] == [phone["device"]]
    assert "Confirm with --yes" in run("user", "forget", "anna", "--server", server).err
    ok("user", "forget", "anna", "--yes")
    with sync.connect(server) as client:
        assert client.push.forget("anna", wait=30)
        assert (client.push.inbox("anna"), client.push.devices("anna")) == ([], [])


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (["category", "set", "offers", "--zone", "Mars/Olympus"], "not a known time zone"),
        (["category", "set", "orders", "--vendor", "xiaomi=1042"], "like xiaomi.channel_id=1042"),
        (["category", "set", "orders", "--vendor", "vivo.category=order"], "must be in capitals"),
        (["template", "set", "shipped", "--language", "de", "--title", ""], "template remove --language"),
        (["broadcast", "send", "--all", "Hi", "--at", "tomorrow"], "T08:00+08:00"),
        (["notify", "anna", "x" * 4_000], "at most 3072 are allowed"),
        (["device", "add", "anna", "webpush", "https://push.example/1"], "this is not JSON"),
        (["device", "remove", "bob", "ab"], "'bob' has no device"),
        (["why", "anna", "42"], "16 hexadecimal digits"),
    ],
)
def test_bad_input_names_its_cause(server, words, cause):
    done = run(*words, "--server", server)
    assert done.code != 0 and cause in done.err and "Traceback" not in done.err


def test_why_without_an_id_warns_of_notifications_that_no_pusher_has_planned(server):
    with sync.connect(server) as client:
        assert client.push.prefer("carl", wait=60)  # so the planner's group exists
        assert run("group", "pause", "push.planner", "--server", server).code == 0
        try:
            client.notify("carl", "Late")
            while (client.ask("group_info", group="push.planner")["oldest_s"] or 0) < 0.2:
                time.sleep(0.05)
            assert "may be waiting for a pusher" in run("why", "carl", "--server", server).err
        finally:
            run("group", "resume", "push.planner", "--server", server)


def test_a_provider_that_no_pusher_has_is_removed_only_on_request(server):
    with sync.connect(server) as client:
        setup = client.table("push.setup")
        setup.put("provider.android0", {"removed": True})
        assert "Confirm with --yes" in run("provider", "remove", "android0", "--server", server).err
        assert run("provider", "remove", "android0", "--yes", "--server", server).code == 0
        assert json.loads(setup.get("provider.android0", linearizable=True).value)["retired"]


def test_a_template_is_kept_by_language_and_reaches_a_user_in_hers(server):
    def ok(*words):
        done = run(*words, "--server", server)
        assert done.code == 0, done.err
        return done

    ok("template", "set", "shipped", "--language", "en", "--title", "Order {order}", "--body", "Soon")
    ok("template", "set", "shipped", "--language", "zh", "--title", "订单 {order}", "--action", "track=查看")
    [kept] = ok("template", "set", "shipped", "--language", "en", "--body", "", "--vendor-id", "xiaomi=7").rows
    assert (kept["default"], kept["languages"]["en"], kept["arguments"]) == (
        "en",
        {"title": "Order {order}"},
        ["order"],
    )
    assert ok("template", "show", "shipped", "--language", "zh_TW", "--arg", "order=a=b").rows[0]["title"] == "订单 a=b"
    assert "'cn' is no known language" in run("user", "prefer", "lin", "--language", "cn", "--server", server).err
    ok("user", "prefer", "lin", "--language", "zh-CN")
    refused = run("notify", "lin", "--template", "shipped", "--server", server)
    assert refused.code == 1 and "needs the argument order" in refused.err
    button = ("--action", "track=Track", "--action-url", "track=/42")
    ok("notify", "lin", "--template", "shipped", "--arg", "order=42", "--badge", "unread", *button)
    ok("user", "prefer", "lin", "--language", "")  # it waits for the planner
    [entry] = ok("user", "inbox", "lin", "--mark-read").rows
    assert (entry["title"], entry["actions"]) == ("订单 42", [{"id": "track", "title": "查看", "url": "/42"}])
    assert ok("user", "inbox", "lin", "--unread").rows == []
    ok("template", "remove", "shipped", "--language", "zh")
    assert [list(one["languages"]) for one in ok("template", "list").rows] == [["en"]]


def warnings(server, *words):
    done = run(*words, "--server", server, "--format", "json")
    assert done.code == 0, done.err
    return [json.loads(line)["warning"] for line in done.err.splitlines()]


def test_a_provider_that_no_pusher_has_gets_a_warning(server):
    with sync.connect(server) as client:
        while "console" not in client.push.providers():
            time.sleep(0.05)
    right = ("--provider", "console", "--overrides", '{"apns": {}}')
    assert warnings(server, "notify", "eve", "Hi", *right) == []
    wrong = ("--provider", "consol", "--overrides", '{"aps": {}}', "--image", "http://shop.example/a.jpg")
    for words in (("notify", "eve"), ("broadcast", "send", "--all", "--at", f"{int(time.time()) + 9_000}000000000ns")):
        image, provider, overrides = warnings(server, *words, "Hi", *right[:2], *wrong)
        assert "not https" in image and "--provider names consol," in provider and "--overrides names aps," in overrides
    assert warnings(server, "device", "add", "fay", "console", "tablet") == []
    [unknown] = warnings(server, "device", "add", "fay", "consol", "tablet")
    assert "the provider consol:" in unknown
    [unused] = warnings(server, "category", "set", "express", "--vendor", "huawei.category=EXPRESS")
    assert "--vendor names huawei," in unused
    [link] = warnings(server, "notify", "eve", "Hi", "--url", "www.shop.example/sale")
    assert "https://www.shop.example/sale" in link


def test_a_change_that_breaks_the_users_of_a_template_needs_a_yes(server):
    change = ("template", "set", "sale", "--language")
    assert warnings(server, *change, "en", "--title", "Sale {day}") == []
    with sync.connect(server) as client:
        kept, cancelled = (
            client.broadcasts.send_all(template="sale", args={"day": 1}, at=time.time() + 9_000) for _ in range(2)
        )
        client.broadcasts.cancel(cancelled)
        [vendor] = warnings(
            server, *change, "zh", "--title", "{day}", "--vendor-id", "xaomi=1", "--vendor-id", "oppo=1"
        )
        assert "--vendor-id names xaomi," in vendor
        for breaking in ((*change, "de", "--title", "{dya}"), ("template", "remove", "sale")):
            refused = run(*breaking, "--server", server)
            assert refused.code == 2 and kept in refused.err and cancelled not in refused.err
        client.broadcasts.cancel(kept)
        refused = run(*change, "de", "--title", "{dya}", "--server", server)
        assert refused.code == 2 and "adds the argument dya to sale, which had day" in refused.err
        assert run("template", "remove", "sale", "--server", server).code == 2
        assert list(client.templates.get("sale").languages) == ["en", "zh"]
        assert warnings(server, *change, "de", "--title", "{dya}", "--yes") == []
        sale = ("--template", "sale", "--arg", "day=1")
        [mistranslated] = warnings(server, "notify", "hal", *sale)
        assert "language de: the template sale needs the argument dya" in mistranslated
        assert client.push.prefer("hal", language="de", wait=60)
        refused = run("notify", "hal", *sale, "--server", server)
        assert refused.code == 1 and "needs the argument dya" in refused.err
        assert warnings(server, "template", "remove", "sale", "--yes") == []
        refused = run("notify", "gus", "--template", "sale", "--server", server)
        assert refused.code == 1 and "there is no template sale" in refused.err
        client.notify("gus", "Older")
        failed = client.notify("gus", template="sale")
        assert client.push.prefer("gus", wait=60)
    assert any(failed in one for one in warnings(server, "why", "gus"))


def test_an_import_names_and_counts_all_invalid_rows(server):
    done = run("device", "import", "-", "--server", server, stdin=b"a,console,NULL\nb,console,t\nc,consol,u\n")
    assert done.code == 1 and all(
        text in done.err for text in ("line 1:", "line 3:", "2 invalid rows", "--skip-invalid")
    )
    done = run("device", "import", "-", "--server", server, stdin=b"PK\x03\x04")
    assert "a workbook" in done.err and "--skip-invalid" not in done.err


def test_device_add_names_a_provider_that_no_pusher_has(server):
    [missing] = warnings(server, "device", "add", "gus", "fcm", "f" * 160)
    assert "no pusher has the provider fcm" in missing and "provider add fcm" in missing


def test_a_withdrawn_notification_leaves_the_inbox_and_why_says_so(server):
    id = run("notify", "ben", "Meet me at eight", "--wake-after", "1h", "--server", server).rows[0]["id"]
    assert run("withdraw", "ben", id, "--server", server).rows == [{"id": id, "user": "ben"}]
    with sync.connect(server) as client:
        until(lambda: client.push.why("ben", id).summary, lambda summary: summary.startswith("withdrawn at"))
        assert client.push.inbox("ben") == []
    refused = run("notify", "ben", "--silent", "--collapse", "m1", "--server", server)
    assert refused.code == 1 and "use withdraw" in refused.err
