"""The ``provider`` commands with a pusher's settings file. Without a cluster, they work on the file alone."""

import json
import re
import stat
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from mock_providers import APP, KEY_ID, TEAM, MockProviders
from support.cli_process import run as run_process
from support.ports import free_port
from support.prerequisites import needs

from lanyinglog.cli.commands import providers
from lanyinglog.cli.local.pusher import LocalPusher
from lanyinglog.push.providers.base import HttpResponse, PushContent, Recipient, Verdict
from lanyinglog.push.providers.catalog import create_provider, provider_class
from lanyinglog.push.providers.tokens import to_base64
from lanyinglog.pusher.provider_file import read_providers

APNS = ("--key-id", KEY_ID, "--team", TEAM, "--app", APP)


def pem(key, password=None):
    locked = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked).decode()


P256 = ec.generate_private_key(ec.SECP256R1())
GOOGLE = {"project_id": "p", "client_email": "a@b", "token_uri": "https://token.example/", "private_key": pem(P256)}


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setattr(providers, "_BRIEF_ANSWER_S", 0.05)
    (config := tmp_path / "pusher.toml").write_text(f'servers = ["127.0.0.1:{free_port()}"]\n')

    def invoke(*arguments, code=0):
        result = CliRunner().invoke(
            providers.provider,
            [*map(str, arguments), "--config", str(config), "--format", "json"],
            standalone_mode=False,
        )
        assert result.exception is None and (result.return_value or 0) == code, (result.output, result.exception)
        lines = [json.loads(line) for line in result.output.splitlines()]
        invoke.warnings = [line["warning"] for line in lines if "warning" in line]
        return [line for line in lines if "warning" not in line]

    return invoke


def test_a_vapid_key_is_made_once_kept_private_and_changed_only_on_request(run, tmp_path):
    [added] = run("add", "webpush")
    assert "the VAPID key was not compared with the cluster's" in run.warnings[0]
    assert "has the default contact" in run.warnings[1]
    assert stat.S_IMODE((tmp_path / "providers.json").stat().st_mode) == 0o600
    assert run("add", "webpush", "--contact", "ops@shop.example") == [added | {"contact": "mailto:ops@shop.example"}]
    assert "Apple may refuse" in run.warnings[1]
    [listed] = run("list")
    assert (listed["state"], listed["settings"]["public_key"]) == ("unknown", added["public_key"])
    assert read_providers(tmp_path)["webpush"].settings["key"] not in json.dumps(listed)

    (key := tmp_path / "vapid.txt").write_text(to_base64(P256.private_numbers().private_value.to_bytes(32)) + "\r\n")
    assert "would invalidate their subscriptions" in str(run("add", "webpush", "--key", key, code=2))
    assert run("add", "webpush", "--key", key, "--replace")[0]["public_key"] != added["public_key"]
    assert read_providers(tmp_path)["webpush"].replaces == added["public_key"]

    assert "Confirm with --yes" in str(run("remove", "webpush", code=2))
    run("remove", "webpush", "--yes")
    assert read_providers(tmp_path) == {}


def test_a_provider_keeps_each_option_until_a_call_clears_it(run, tmp_path):
    (key := tmp_path / "AuthKey.p8").write_text(pem(P256))
    assert "apns needs --key, --key-id" in str(run("add", "apns", "--app", APP, code=2))
    optional = ("--sandbox", "--url", "https://apns.example", "--rate", "5", "--proxy", "http://proxy.example:3128")
    run("add", "apns", "--key", key, *APNS, *optional)
    first = read_providers(tmp_path)["apns"]
    run("add", "apns", "--app", "com.example.other")
    assert read_providers(tmp_path)["apns"] == replace(first, settings=first.settings | {"app": "com.example.other"})
    run("add", "apns", "--no-sandbox", "--url", "", "--rate", "", "--proxy", "")
    cleared = read_providers(tmp_path)["apns"]
    assert (set(cleared.settings), cleared.rate, cleared.proxy) == ({"key", "key_id", "team", "app"}, None, None)


def test_a_new_vapid_key_keeps_the_other_options(run, tmp_path):
    [first] = run("add", "webpush", "--contact", "ops@example.com", "--service", "push.example.com")
    [second] = run("add", "webpush", "--replace")
    assert second["public_key"] != first["public_key"] and second["contact"] == first["contact"]
    assert read_providers(tmp_path)["webpush"].settings["service"] == ["push.example.com"]
    assert run("add", "webpush", "--service", "") == [second]
    assert "service" not in read_providers(tmp_path)["webpush"].settings


def test_the_settings_files_certificate_reaches_a_cluster_from_init_which_gets_no_second_key(tmp_path):
    cluster, port = tmp_path / "cluster", free_port()
    assert run_process("init", "--dir", str(cluster), "--hosts", "127.0.0.1", "--port", str(port)).code == 0
    first, second = (tmp_path / machine / "pusher.toml" for machine in ("first", "second"))
    for config in (first, second):
        config.parent.mkdir()
        files = {"tls_cert": "admin.pem", "tls_key": "admin.key", "tls_ca": "ca.pem"}
        lines = [f'servers = ["127.0.0.1:{port}"]', *(f'{key} = "../cluster/{name}"' for key, name in files.items())]
        config.write_text("\n".join(lines))
    add = ("provider", "add", "webpush", "--contact", "ops@example.com", "--format", "json", "--config")
    try:
        assert run_process("cluster", "start", "--dir", str(cluster), "--no-pusher").code == 0
        added = run_process(*add, str(first))
        assert (added.code, added.err) == (0, "")
        for config in (second, LocalPusher(cluster).write_settings()):  # although no pusher has announced the first
            refused = run_process(*add, str(config))
            assert refused.code == 2 and json.loads(added.out)["public_key"] in refused.err
        assert run_process("provider", "remove", "webpush", "--yes", "--config", str(first)).code == 0
        assert run_process(*add, str(second)).code == 0
    finally:
        run_process("cluster", "stop", "--dir", str(cluster))


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("apns", "", "it is empty"),
        ("apns", pem(P256)[:-40], "END line is missing"),
        ("apns", pem(P256).replace("M", "!", 1), "is damaged"),
        ("apns", pem(P256, b"secret"), "it is encrypted"),
        ("apns", pem(ec.generate_private_key(ec.SECP384R1())), "on the curve secp384r1"),
        ("apns", pem(ed25519.Ed25519PrivateKey.generate()), "of the type Ed25519"),
        ("apns", b"\x30\x82\x0c\x00\x02\x01\x03", "line 1 is not UTF-8"),
        ("fcm", pem(P256), "the whole JSON file is needed"),
        ("fcm", '{"project_info": {}}', "google-services.json"),
        ("fcm", '{"sub_account": "1"}', "for the provider huawei"),
        ("fcm", '{"project_id": "p",', "not JSON"),
        ("fcm", json.dumps(GOOGLE), "an RSA key of at least 2048 bits is needed"),
        ("huawei", json.dumps(GOOGLE), "for the provider fcm"),
        ("webpush", to_base64(b"\4" * 65), "holds a public key"),
        ("webpush", '{"privateKey": "x",}', "its JSON is malformed"),
        ("webpush", to_base64(bytes(32)), "not a private VAPID key"),
    ],
    ids=lambda value: value if len(value) < 30 and isinstance(value, str) else "",
)
def test_a_wrong_key_file_gets_an_error_that_names_the_cause_and_not_the_key(run, tmp_path, name, content, cause):
    (key := tmp_path / "key").write_bytes(content if isinstance(content, bytes) else content.encode())
    error = str(run("add", name, "--key", key, *(APNS if name == "apns" else ()), code=2))
    assert cause in error and pem(P256).splitlines()[2] not in error
    assert not (tmp_path / "providers.json").exists()


@needs("Node.js")
def test_test_prints_the_providers_answer(run, tmp_path):
    with MockProviders(tmp_path) as mock:
        mock.write_pusher_settings(tmp_path, [])
        (key := tmp_path / "AuthKey.p8").write_text("\ufeff" + mock.settings("apns")["key"].replace("\n", "\r\n"))
        token, _ = mock.device("apns", "anna")
        run("add", "apns", "--key", key, *APNS, "--url", mock.url)
        assert run("test", "apns", "--token", token)[0]["result"] == "sent"
        run("add", "apns", "--key", key, *APNS, "--url", mock.url, "--team", "OTHERTEAM1")
        assert "403 InvalidProviderToken" in run("test", "apns", "--token", token, code=1)[0]["reason"]
        assert "hexadecimal digits" in str(run("test", "apns", "--token", "<ab cd>", code=2))


@pytest.mark.parametrize("name", ["pager", "xiaomi"])  # the second goes before our own
def test_the_plug_in_of_the_manual_is_found_by_its_entry_point(run, tmp_path, monkeypatch, name):
    manual = (Path(__file__).resolve().parents[2] / "docs" / "providers.md").read_text()
    (tmp_path / "my_package.py").write_text(re.search(r"```python\n(.*?)```", manual, re.S)[1])
    (info := tmp_path / "my_package-1.dist-info").mkdir()
    (info / "METADATA").write_text("Name: my-package\nVersion: 1\n")
    (info / "entry_points.txt").write_text(f"[lanyinglog.providers]\n{name} = my_package:Pager\n")
    monkeypatch.syspath_prepend(tmp_path)
    (secret := tmp_path / "secret").write_text("s3cret\n")
    try:
        run("add", name, "--secret", secret, "--sender", "Ward")
        pager = create_provider(name, read_providers(tmp_path)[name].settings)
    finally:
        sys.modules.pop("my_package", None)
    request = pager.request(PushContent("1", "Hello", 0), [Recipient("regid")], 0)  # built, and not sent
    assert request.headers["authorization"] == "Bearer s3cret" and b"to=regid" in request.body
    assert [one.verdict for one in pager.outcome(HttpResponse(200, {}, b""), [], 0)] == [Verdict.SENT]


def test_a_secret_in_place_of_its_file_is_not_repeated(run):
    secret = "0f8fad5b-d9cb-469f-a165-70867728950e"  # as vivo's are
    error = str(run("add", "vivo", "--secret-file", secret, "--app", APP, "--app-id", "1", "--app-key", "k", code=2))
    assert "looks like a key or a secret" in error and secret not in error


def test_a_plug_in_keeps_its_name_and_its_options_against_later_ones_of_ours(run, tmp_path, monkeypatch):
    (tmp_path / "older_package.py").write_text(
        "from lanyinglog.push.providers.base import ProviderOption\n"
        "from lanyinglog.push.providers.console import ConsoleProvider\n"
        "class Own(ConsoleProvider):\n"
        "    options = (ProviderOption('name', 'The name of the app.'),)\n"
    )
    (info := tmp_path / "older_package-1.dist-info").mkdir()
    (info / "METADATA").write_text("Name: older-package\nVersion: 1\n")
    points = "[lanyinglog.providers]\nxiaomi = older_package:Own\nfcm = older_package:Own\n"
    (info / "entry_points.txt").write_text(points)
    monkeypatch.syspath_prepend(tmp_path)
    try:
        run("add", "xiaomi", "--name", "Shop")
        run("add", "xiaomi", "--name", "Seller", "--provider-name", "seller")
        assert provider_class("fcm").__name__ == "Fcm"
    finally:
        sys.modules.pop("older_package", None)
    stored = {name: (entry.kind, entry.settings) for name, entry in read_providers(tmp_path).items()}
    assert stored == {"xiaomi": (None, {"name": "Shop"}), "seller": ("xiaomi", {"name": "Seller"})}


def test_a_proxy_is_used_and_its_password_is_not_shown(run, tmp_path):
    (key := tmp_path / "key.p8").write_text(pem(P256))
    apns, proxy = ("apns", "--key", key, *APNS, "--url", f"https://localhost:{free_port()}"), f"127.0.0.1:{free_port()}"
    run("add", *apns)
    direct = read_providers(tmp_path)["apns"].fingerprint
    assert run("add", *apns, "--proxy", f"http://al:secret@{proxy}")[0]["proxy"] == f"http://{proxy}"
    assert read_providers(tmp_path)["apns"].fingerprint != direct, "so what waits is tried at once"
    assert f"through the proxy {proxy}" in run("test", "apns", "--token", "ab" * 32, code=1)[0]["reason"]
