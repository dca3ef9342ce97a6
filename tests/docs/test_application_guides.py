"""The commands, JavaScript and pages of the guides for those who write applications."""

import json
import runpy
import sqlite3
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import jwt
import requests
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from support.browser import Browser
from support.docs.guide import WAIT_S, Guide, follows
from support.docs.guide_blocks import DOCS, select
from support.format.password_hashes import PBKDF2
from support.ports import dead_address, free_port
from support.prerequisites import needs
from support.waiting import until
from support.webhook_receiver import receiving

from lanyinglog.sync import Client

NO_PUSHER = "--no-pusher"
PRINTING_HANDLER = "def bill(job):\n    print('billed', job.text)\n"


def titles(client: Client, user: str) -> list[str]:
    return [entry.notification.title for entry in client.push.inbox(user)]


def texts(client: Client, topics: str) -> list[str]:
    with client.subscribe(topics, start="first", until="last") as messages:
        return [message.text for message in messages]


def providers_of_devices(client: Client, user: str) -> list[str]:
    return sorted(device.provider for device in client.push.devices(user))


def wait_for_providers(client: Client, *names: str) -> None:
    """Returns when the pusher has found them in its file."""
    until(lambda: client.push.providers().keys() >= set(names))


def open_page(guide: Guide, url: str) -> Browser:
    return guide.stack.enter_context(Browser(Path("browser").absolute(), url))


def token_of(guide: Guide, key: str, user: str) -> str:
    return guide.shell(f"lanyinglog token {key}.pem {user}").out.decode().strip()


def private_pem(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> str:
    pem, pkcs8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(pem, pkcs8, serialization.NoEncryption()).decode()


def write_provider_keys() -> None:
    Path("AuthKey.p8").write_text(private_pem(ec.generate_private_key(ec.SECP256R1())))
    key = private_pem(rsa.generate_private_key(65537, 2048))
    account = {"project_id": "p", "private_key": key, "token_uri": "https://token.example/"}
    Path("service-account.json").write_text(json.dumps(account | {"client_email": "shop@example.com"}))
    Path("private.json").write_text(json.dumps(account | {"key_id": "k", "sub_account": "s"}))


@needs("curl")
@follows("history.md")
def test_history_over_http_has_the_fields_that_the_guide_shows(guide: Guide) -> None:
    guide.start_node(NO_PUSHER).publish_many("room.7b.chat.anna", ["hello"] * 862)
    page, counts = (json.loads(guide.shell(line).out) for line in guide.take("curl").splitlines())
    (shown,) = select(guide.page, '"counts"')
    shown_page, shown_counts = map(json.loads, shown.code.replace("...", "").splitlines())
    assert counts == shown_counts
    assert page.keys() == shown_page.keys()
    assert [message["seq"] for message in page["messages"]] == list(range(813, 863))


@follows("dead-letters.md")
def test_only_the_jobs_that_lacked_vat_are_rerun(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)
    client.publish_many("orders.eu", ["tea", "rice"])
    with client.work("billing", "orders.eu") as jobs:
        for missing in ("vat", "iban"):
            jobs.next_job(60).reject(f"KeyError: {missing!r}")
    until(lambda: client.count("$dead.billing") == 2)
    guide.run("dlq reasons")
    group = client.ask("group_info", group="billing")
    assert (group["failed"], group["letters"]) == (1, 1)
    printed = guide.run("--until 52000", {"52000": "last"})
    assert len(printed.rows) == 2, "the redriven dead letter stays in its topic"


@follows("consumer-groups.md")
def test_workers_get_new_and_redriven_jobs_and_the_group_can_be_changed(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)
    client.publish("orders.eu", "tea")
    Path("shop.py").write_text("def bill(job):\n    job.reject('invalid')\n")
    rejecting = guide.start(guide.take("shop:bill --backoff"))
    until(lambda: client.count("$dead.billing"))
    rejecting.stop()

    Path("shop.py").write_text(PRINTING_HANDLER)
    worker = guide.start(guide.take("shop:bill --concurrency"))
    guide.run("dlq redrive")
    worker.wait_for("billed tea")
    guide.run("group seek")
    client.publish("refunds.eu", "a refund")
    worker.wait_for("billed a refund")


@follows("outbox.md")
def test_the_relay_publishes_a_row_that_was_corrected_and_retried(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)
    _install, create_table, relay = guide.take("outbox init").splitlines()
    guide.shell(create_table)
    with closing(sqlite3.connect("shop.db", timeout=WAIT_S, isolation_level=None)) as sql:
        sql.execute("INSERT INTO lanyinglog_outbox (id, topic, payload) VALUES (17, 'orders..eu', 'tea')")
        guide.start(relay)
        until(lambda: sql.execute("SELECT 1 FROM lanyinglog_outbox WHERE set_aside = 1").fetchall())
        sql.execute("UPDATE lanyinglog_outbox SET topic = 'orders.eu'")
    guide.run("outbox retry")
    until(lambda: texts(client, "orders.eu") == ["tea"])


@needs("Node.js")
@follows("webhooks.md")
def test_a_webhook_gets_its_messages_with_the_headers_that_were_set(guide: Guide) -> None:
    receiver = guide.stack.enter_context(receiving())
    client = guide.start_node()
    guide.run("webhook add", {"http://127.0.0.1:8000": receiver.url})
    guide.run("--request-timeout")
    Path("credentials.txt").write_text("Authorization: Bearer tulip\n")
    guide.run("@credentials.txt")
    guide.run("webhook test")
    receiver.wait(lambda: {"order": 42} in receiver.accepted())

    def newest_headers() -> dict[str, str]:
        client.publish("orders.eu", {"order": 43})  # the pusher learns of a change a moment later
        return {name.lower(): value for name, value in receiver.requests[-1].headers.items()}

    headers = until(newest_headers, lambda headers: "x-tenant" in headers, poll_s=0.5)
    assert (headers["x-tenant"], headers["authorization"]) == ("eu", "Bearer tulip")

    add = guide.take("webhooks.add", {"https://billing.example": receiver.url, '"billing"': '"second"'})
    assert guide.node_js_connected(f"{add}console.log(secret)").startswith("whsec_")


@needs("Chromium", "curl")
@follows("presence.md")
def test_a_page_sees_who_is_here_and_who_is_typing(guide: Guide) -> None:
    origin = guide.serve_pages()
    client = guide.start_node(NO_PUSHER, "--web-origins", origin)
    guide.shell("lanyinglog key add chat --subscribe 'room.{room}.>'")
    client.rooms.add("7b", ["anna"], role="speaker")
    guide.run("--presence")
    guide.run("log create typing")
    typing = guide.take("topicToken")
    surroundings = 'const me = "anna", showTyping = (user) => (document.title = user)\n'
    html = guide.take("<pre").replace("  for await", f"{surroundings}{typing}  for await")
    # The two examples loop forever, so each gets a function of its own.
    html = html.replace("const typing =", "void (async () => {\nconst typing =").replace(
        "  }\n  for await", "}})()\nfor await"
    )
    Path("static/index.html").write_text(f'<input id="input">{html}')
    page = open_page(guide, f"{origin}/#{token_of(guide, 'chat', 'anna')}")
    page.wait("document.querySelector('#list')?.textContent.includes('anna is here')")
    guide.start(guide.take("curl -N")).wait_for('"joined": ["anna"]')
    assert json.loads(guide.run('"others"').out) == {"users": ["anna"], "others": 0}
    page.wait("input.oninput(), document.title === 'anna'")


@follows("notifications.md")
def test_the_program_wakes_the_device_and_preferences_are_stored(guide: Guide) -> None:
    guide.start_node()
    guide.shell("lanyinglog provider add console --dir my-cluster")  # as `dev` does
    Path("ship.py").write_text(guide.take("import asyncio"))
    guide.run("python ship.py")
    until(Path("my-cluster/pusher/pusher.log").read_text, lambda log: "Your order is on its way" in log)
    assert "Europe/Berlin" in guide.run("user prefer").out.decode()
    assert b'"opt_in": true' in guide.run("category strict on").out
    guide.shell("lanyinglog key add web --push")
    assert (
        b'"provider": "console"' in guide.run("key revoke").out and not guide.shell("lanyinglog device list anna").out
    )


@needs("Chromium", "curl", "Node.js")
@follows("browsers-and-phones.md")
def test_the_page_lists_what_each_kind_of_backend_sends(guide: Guide) -> None:
    origin = guide.serve_pages()
    client = guide.start_node("--web-origins", origin)
    Path("static/index.html").write_text(guide.take("<!doctype"))
    *_, link = guide.run("key add web", {"http://127.0.0.1:7720": origin}).out.decode().split()
    page = open_page(guide, link)
    guide.run("--wake-after")
    page.wait("document.querySelector('li')?.textContent === 'Your order is on its way'")
    guide.node_js(guide.take("publishBatch"))
    guide.run("Idempotency-Key")
    page.wait("document.querySelectorAll('li').length === 4")
    assert texts(client, "orders.shipped") == ["42"]


@needs("Node.js")
@follows("mobile-apps.md")
def test_the_react_native_app_registers_chats_and_reads_its_inbox(guide: Guide) -> None:
    client = guide.start_node()  # it has no provider fcm, so nothing is sent to the device
    guide.run("key add app")
    assert "channel_id" in guide.run("--vendor fcm").out.decode()
    client.notify("anna", "On its way")
    phone = f"""
const AppState = {{ addEventListener: (_, listener) => listener("active") }}
const fetchToken = async () => "{token_of(guide, "app", "anna")}"
const phoneToken = "f".repeat(160), zone = "Europe/Berlin", language = "de"
let show
const firstShownBy = (read) => new Promise((resolve) => {{ show = resolve; read() }})
"""
    stand_ins = {'import { AppState } from "react-native"': phone, "wss://push.shop.example": guide.websocket}
    app = guide.take("react-native", stand_ins)
    use = 'await say("hello"); console.log(await firstShownBy(readChat)); console.log(await firstShownBy(readInbox))'
    assert guide.node_js(app + use) == "hello\nOn its way\n"
    until(lambda: providers_of_devices(client, "anna") == ["fcm"])


@needs("Node.js")
@follows("rich-notifications.md")
def test_a_template_is_filled_in_for_commands_and_javascript(guide: Guide) -> None:
    client = guide.start_node()
    guide.run("lanyinglog template set")
    guide.shell("lanyinglog audience add customers bob")
    guide.node_js_connected(guide.take('client.templates.set("shipped", { en'))
    until(lambda: titles(client, "anna") == ["Order 42 is on its way"] * 2)
    until(lambda: titles(client, "bob") == ["Order 42 is on its way"])


@needs("Node.js")
@follows("broadcasts.md")
def test_broadcasts_go_to_all_later_or_in_variants(guide: Guide) -> None:
    client = guide.start_node()
    guide.run("broadcast list")
    until(lambda: providers_of_devices(client, "anna"))
    guide.run("--all")
    until(lambda: "We open at nine" in titles(client, "anna"))
    guide.run("--at", {"2027-01-04": (datetime.now(UTC) + timedelta(days=4)).date()})
    guide.run("--best-time")
    guide.node_js_connected(guide.take("bestTime"))
    assert len(guide.shell("lanyinglog broadcast list").rows) == 6


@follows("console.md")
def test_the_consoles_token_lasts_twelve_hours(guide: Guide) -> None:
    client = guide.start_node()
    guide.run("audience add")
    until(lambda: providers_of_devices(client, "anna") == ["console"])
    claims = jwt.decode(guide.run("--campaigns").out.strip(), options={"verify_signature": False})
    assert claims["exp"] - claims["iat"] == 12 * 3600


@needs("openssl")
@follows("providers.md")
def test_providers_are_added_and_the_own_server_is_woken(guide: Guide) -> None:
    client = guide.start_node()
    port = free_port(nodes=1)
    own_server = guide.take("wake.secret", {"https://api.shop.example": f"http://127.0.0.1:{port}"})
    write_secret, add_provider, add_device, send_test = own_server.splitlines()
    guide.shell(write_secret)
    guide.shell(add_provider)
    wait_for_providers(client, "jpush")
    guide.shell(add_device)
    until(lambda: providers_of_devices(client, "anna"))
    woken: list[str] = []

    def wake(notification: object, tokens: list[str]) -> list[str]:
        woken.extend(tokens)
        return []

    receiver_class = runpy.run_path(str(DOCS / "examples" / "wake_receiver.py"))["Receiver"]
    receiver = guide.stack.enter_context(receiver_class(Path("wake.secret").read_text().strip(), port, wake))
    threading.Thread(target=receiver.serve_forever, args=(0.01,)).start()
    guide.stack.callback(receiver.shutdown)
    guide.shell(send_test)
    assert woken == ["REGISTRATION_ID"]

    # A pusher would contact the hosted providers.
    guide.shell("lanyinglog cluster stop --dir my-cluster\nlanyinglog cluster start --dir my-cluster --no-pusher")
    write_provider_keys()
    Path("wechat.secret").write_text("0123456789abcdef" * 2)
    guide.run("provider add fcm", {"lanyinglog provider test apns --user anna\n": ""})  # it would contact Apple
    guide.run("provider add wechat", {"OPENID": "o" * 28})
    guide.run("seller-ios")
    added = json.loads(Path("my-cluster/pusher/providers.json").read_text())
    assert added.keys() >= {"apns", "fcm", "huawei", "jpush", "seller-ios", "seller-web", "webpush", "wechat"}


@follows("android-makers.md")
def test_the_makers_are_added_and_their_notifications_are_accepted(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)  # a pusher would contact the makers
    for maker in ("xiaomi", "vivo"):
        Path(f"{maker}.txt").write_text("0123456789abcdef\n")
    guide.run("provider add", {"lanyinglog provider test xiaomi --user anna --category orders\n": ""})
    guide.run("template set")
    assert client.count("$push.notify") == 2


@follows("importing-devices.md")
def test_devices_are_imported_from_our_format_and_from_an_export(guide: Guide) -> None:
    client = guide.start_node()
    write_provider_keys()
    nowhere = f"--proxy http://{dead_address()}"  # the pusher only checks the form of the tokens
    guide.shell(f"""lanyinglog provider add console
lanyinglog provider add apns --key AuthKey.p8 --key-id ABC123DEFG --team DEF123GHIJ --app com.example.shop {nowhere}
lanyinglog provider add fcm --key service-account.json {nowhere}""")
    wait_for_providers(client, "console", "apns", "fcm")
    Path("devices.csv").write_text(guide.take("user,provider"))
    guide.run("import devices.csv")
    until(lambda: providers_of_devices(client, "张伟") == ["console"])
    Path("export.csv").write_text(f"external_id,platform,device token\nben,ios,{'a' * 64}\nben,android,{'f' * 160}\n")
    guide.run("import export.csv")
    until(lambda: providers_of_devices(client, "ben") == ["apns", "fcm"])


@needs("Chromium", "curl", "npm")
@follows("javascript-client.md")
def test_the_client_is_copied_for_a_page_and_installed_for_node(guide: Guide) -> None:
    origin = guide.serve_pages(with_client=False)
    own_origin = {"http://localhost:8000": f"{origin} --nodes 1 --port {guide.port}"}
    dev, copy_client = guide.take("--web-origins", own_origin).splitlines()
    guide.start(dev).wait_for('"ready"')
    guide.connect().publish("hello", "world")
    guide.shell(copy_client)
    Path("static/index.html").write_text(guide.take("<ul"))
    open_page(guide, origin).wait("document.querySelector('li')?.textContent === 'world'")

    Path("package.json").write_text("{}")
    settings = {"offline": "true", "audit": "false", "update_notifier": "false", "cache": str(Path("npm").absolute())}
    guide.variables |= {f"npm_config_{name}": value for name, value in settings.items()}
    guide.run("npm install")
    assert "web/sdk" not in Path("package-lock.json").read_text(), "another machine lacks that folder"
    guide.shell("npm ci --cache empty-cache && npm install")
    assert Path("node_modules/lanyinglog/package.json").resolve(strict=True).is_relative_to(Path.cwd())
    assert guide.node_js_connected('console.log((await client.publish("orders.eu", "tea")).seq > 0)') == "true\n"


@needs("curl")
@follows("any-backend.md")
def test_the_backends_token_may_publish_an_invoice(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)
    publish = f'curl -f -H "Authorization: Bearer $TOKEN" -d paid {guide.web}/v1/topics/invoices'
    guide.shell(guide.take("key add shop") + publish)
    guide.run("user inbox")
    assert texts(client, "invoices") == ["paid"]


@needs("Mosquitto", "mosquitto_sub", "openssl")
@follows("mqtt.md")
def test_mosquittos_clients_logins_and_bridge_work(guide: Guide) -> None:
    client = guide.start_node(NO_PUSHER)
    subscribe, publish, read = guide.take("mosquitto_pub", {"7821": "7820"}).splitlines()
    subscriber = guide.start(f"stdbuf -oL {subscribe.replace(' -c ', ' -c -d ')}")  # -d shows when it has subscribed
    subscriber.wait_for("SUBACK")
    guide.shell(publish)
    subscriber.wait_for("17 lots")
    guide.start(read).wait_for("orders.eu")

    guide.run("key add hub")
    (login,) = guide.run("key add tasmota").rows
    Path("passwd").write_text(f"lamp:{PBKDF2}\n")
    guide.run("login import", {"/etc/mosquitto/passwd": "passwd"})
    assert len(guide.shell("lanyinglog login list").rows) == 3
    guide.run("log set --topics")
    guide.run("log create tele")
    guide.shell(
        f"mosquitto_pub -p {guide.moved(7820)} -u plug-7 -P '{login['password']}' -q 1 -t tele/plug-7/STATE -m on"
    )
    until(lambda: texts(client, "tele.>") == ["on"])

    port = free_port(nodes=1)
    own_settings = f"listener {port} 127.0.0.1\nallow_anonymous true\nuser root\n"  # as root, it would change its user
    bridge = guide.take("connection site-7", {"7821": "7820", "7822": "7820"})
    Path("mosquitto.conf").write_text(own_settings + bridge)
    guide.start("mosquitto -c mosquitto.conf").wait_for(" running")
    guide.shell(f"mosquitto_pub -h 127.0.0.1 -p {port} -q 2 -r -t a -m bridged")
    until(lambda: "bridged" in texts(client, "site-7.a"))

    subject = "-subj /CN=push.example -addext subjectAltName=DNS:push.example"
    files = "-keyout push.example.key -out push.example.pem"
    guide.shell(f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes {files} {subject}")
    ports = guide.take(
        "mqtt_tls_listen", {"1883": free_port(nodes=1), "0.0.0.0:8883": f"127.0.0.1:{free_port(nodes=1)}"}
    )
    assert guide.check_node_settings(ports).startswith("ok")


@needs("curl", "Node.js")
@follows("tokens.md")
def test_tokens_are_fetched_cached_narrowed_and_revoked(guide: Guide) -> None:
    origin = guide.serve_pages(with_client=False)
    client = guide.start_node(NO_PUSHER)
    guide.run("key add web")
    client.publish("user.anna.inbox", "hello")
    stream = guide.take("curl -N", {"%3E": "%3E&from=first"})
    Path("stream.sh").write_text(stream)
    guide.start("bash -e stream.sh").wait_for("hello")

    token = token_of(guide, "web", "anna")
    Path("static/my-token").write_text(token)
    places = {"wss://push.example": guide.websocket, '"/my-token"': f'"{origin}/my-token"'}
    program = f"""import {{ connect }} from "lanyinglog"
const session = {{ user: "anna" }}
{guide.take("async function fetchToken", places)}{guide.take("let cached")}
const annas = token(), again = token()
session.user = "ben"
console.log((await client.ask("rights")).user, annas === again, annas === token())"""
    assert guide.node_js(program) == "anna true false\n"

    def status_of_publish(bearer: str) -> int:
        headers = {"authorization": f"Bearer {bearer}"}
        return requests.post(f"{guide.web}/v1/topics/chat.anna", "hi", headers=headers, timeout=WAIT_S).status_code

    read_only = guide.run("--no-push").out.decode().strip()
    assert (status_of_publish(token), status_of_publish(read_only)) == (200, 403)
    guide.run("--delete")
    client.rooms.add("7b", "anna", role="teacher")
    guide.shell("lanyinglog key test web delete room.7b.chat.ben --user anna")
    guide.run("--messages 20")
    guide.run("key set anyone")
    guide.run("key revoke")
    until(lambda: status_of_publish(token) == 401)


@follows("deleting-messages.md")
def test_a_message_is_deleted_followed_and_edited(guide: Guide, capsys) -> None:
    guide.start_node("--no-pusher")
    capsys.readouterr()
    for fragment in ("My PIN", "Oops", "We meet at seven"):
        program = guide.take(fragment)
        exec(program, {})
        assert capsys.readouterr().out == program.rpartition("  # ")[2]
