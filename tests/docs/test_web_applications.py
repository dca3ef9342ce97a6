"""The recipes of docs/web-frameworks.md and docs/testing.md, and the Flask example, with the servers that they name."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests
from support.browser import Browser
from support.prerequisites import UWSGI, needs

import lanyinglog
from lanyinglog.cli.local.temporary import temporary_cluster

DOCS = Path(__file__).resolve().parents[2] / "docs"
FLASK, DJANGO, FASTAPI, WEBSOCKET = re.findall(r"```python\n(.*?)```", (DOCS / "web-frameworks.md").read_text(), re.S)
DJANGO_PROJECT = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import path
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
urlpatterns, app = [path("orders", order)], get_wsgi_application()
"""
USED_BEFORE_THE_FORK = """
import os, ssl
log.publish("started", "")
secured = lanyinglog.sync.connect(tls=ssl.create_default_context())  # made before gevent patches its class
app.before_request(lambda: secured.unanswered or None)  # opens it, without a connection
"""
BLOCKED_AT_THE_FORK = """
import sys, threading
def block():
    is_blocked.set()
    threading.Event().wait()
is_blocked, interval_s = threading.Event(), sys.getswitchinterval()
sys.setswitchinterval(60)  # so this thread goes on only when the client's has given up the GIL by itself
log._loop.start(block)
is_blocked.wait()
sys.setswitchinterval(interval_s)
"""
"""If any thread waits for the GIL while uWSGI forks, the worker hangs. So the manual advises ``--lazy-apps``."""
QUERYSETS = """
import sys, django.conf, django.core.management, django.db, lanyinglog.sync
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
django.conf.settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["django.contrib.sites"])
django.setup()
django.core.management.call_command("migrate", verbosity=0)
from django.contrib.sites.models import Site
with lanyinglog.sync.connect(sys.argv[1]) as log, django.db.transaction.atomic():
    Site.objects.create(name="shop")
    names = Site.objects.values_list("name", flat=True).all
    log.rooms.add("lobby", users=names())
    print(log.audiences.add("all", names()), len(log.publish_many("t", names())), len(log.rooms.members("lobby")))
"""
REDIRECTED = """
import lanyinglog, pytest
log = lanyinglog.sync.connect("production.invalid")
prices = log.table("prices")

@pytest.mark.parametrize("again", range(2))
def test_a_module_level_client_gets_each_tests_own_cluster(lanyinglog_cluster, again):
    assert prices.put("EUR", "1").seq == 1
    assert lanyinglog_cluster.kill_leader() == "n1"
    assert log.publish("t", "after the restart").seq == 2
"""
BESIDE_A_REAL_CLUSTER = """
import asyncio, ssl, lanyinglog, pytest
from lanyinglog.cli.local.temporary import temporary_cluster
SETTINGS = lanyinglog.from_environment()
made_at_import = lanyinglog.connect(SETTINGS["servers"], tls=ssl.create_default_context())

async def publish(client, topic="leaked"):
    async with client:
        await client.publish(topic, "x")

def test_async_and_later_clients(lanyinglog_client):
    asyncio.run(publish(made_at_import))
    asyncio.run(publish(lanyinglog.connect(**SETTINGS)))
    with lanyinglog.sync.connect(**SETTINGS) as later:
        later.publish("leaked", "x")
    assert lanyinglog_client.count("leaked") == 3

@pytest.fixture
def opened_earlier():
    with asyncio.Runner() as runner:
        client = runner.run(lanyinglog.connect(**SETTINGS).__aenter__())
        yield runner, client
        runner.run(client.publish("meant.afterwards", "x"))
        runner.run(client.__aexit__(None, None, None))

def test_an_open_client_fails(opened_earlier, lanyinglog_cluster):
    runner, client = opened_earlier
    with pytest.raises(lanyinglog.NotSent, match="before the test began"):
        runner.run(client.publish("leaked", "x"))

@pytest.mark.lanyinglog(redirect=False)
def test_off(lanyinglog_cluster):
    asyncio.run(publish(lanyinglog.connect(**SETTINGS), "meant.off"))

class TestWiderTeardown:
    @pytest.fixture(scope="class")
    def clients(self):
        made = []
        yield made
        made[0].publish("leaked", "x")

    @pytest.mark.lanyinglog(shared="module")
    def test_makes_a_client(self, clients, lanyinglog_cluster):
        clients.append(lanyinglog.sync.connect(**SETTINGS))
        clients[0].publish("leaked", "x")

    def test_makes_one_for_its_own_cluster(self, clients, lanyinglog_cluster):
        clients.append(lanyinglog.sync.connect(**SETTINGS))
        clients[1].publish("leaked", "x")

    def test_without_fixtures(self, clients):
        clients[0].publish("leaked", "x")
        clients[1].publish("meant.later", "x")

class TestPartsOfAnEarlierClient:
    client = lanyinglog.sync.connect(**SETTINGS)
    parts = []

    @pytest.mark.lanyinglog(shared="module")
    def test_makes_them(self, lanyinglog_cluster):
        self.parts += [self.client.table("leaked"), self.client.publisher().__enter__()]
        self.parts[0].put("tea", "1")

    def test_they_follow_their_client(self):
        table, publisher = self.parts
        assert table.get("tea") is None
        publisher.send("meant.later", "x")
        publisher.flush()

@pytest.fixture
def unnamed(monkeypatch):
    monkeypatch.delenv("LANYINGLOG_SERVER", raising=False)
    monkeypatch.delenv("LANYINGLOG_DIR", raising=False)

def test_an_address_that_no_variable_names_is_redirected(unnamed, lanyinglog_client):
    asyncio.run(publish(lanyinglog.connect(**SETTINGS)))
    assert lanyinglog_client.count("leaked") == 1

@pytest.mark.lanyinglog(redirect="all")
def test_all_but_test_clusters(unnamed, lanyinglog_client):
    with temporary_cluster() as second:
        asyncio.run(publish(lanyinglog.connect(second.servers)))
    asyncio.run(publish(lanyinglog.connect(**SETTINGS)))
    assert lanyinglog_client.count("leaked") == 1
"""
SHARING = """
import lanyinglog, pytest
pytestmark = pytest.mark.lanyinglog(shared="session", nodes=3)
programs = []

@pytest.mark.parametrize("again", range(2))
def test_nothing_is_left(lanyinglog_cluster, lanyinglog_client, again):
    client = lanyinglog_client
    with open("clusters", "a") as file:
        print(client.cluster_name(), file=file)
    assert client.count([">", "$dead.>", "$push.>"]) == 0
    assert (client.tables(), client.delayed(), client.ask("groups")["rows"]) == ([], [], [])
    assert all(program.poll() is not None for program in programs)
    programs.append(lanyinglog_cluster.spawn("sleep 600"))
    client.publish("orders", str(again))
    client.publish_later("orders", "late", delay=600)
    client.notify("anna", "ready")
    client.rooms.add("kitchen", "anna")
    client.table("stock").put("tea", "1", if_seq=0)
    client.set_table("stock", max_age=600)
    with pytest.raises(lanyinglog.BadRequest, match="write lanyinglog.sync.current_worker"):
        lanyinglog_cluster.handle("cooks", "orders", lambda job: lanyinglog.current_worker())
    lanyinglog_cluster.handle("cooks", "orders", lambda job: job.reject())
    assert [letter.text for letter in client.history("$dead.cooks").messages] == [str(again)]
    if again:
        lanyinglog_cluster.kill_leader()
"""


@pytest.fixture(scope="module")
def cluster():
    with temporary_cluster() as running:
        yield running


@pytest.mark.parametrize(
    ("source", "server"),
    [
        pytest.param(FLASK, "gunicorn -k gevent -b fd://{}", id="Flask, gevent"),
        pytest.param(FLASK + USED_BEFORE_THE_FORK, "gunicorn -k gevent --preload -b fd://{}", id="Flask, preloaded"),
        pytest.param(DJANGO + DJANGO_PROJECT, "gunicorn -w 2 --threads 4 --preload -b fd://{}", id="Django"),
        pytest.param(FASTAPI, "uvicorn --fd {}", id="FastAPI"),
    ],
)
def test_a_recipe_publishes_concurrent_requests(cluster, tmp_path, source, server):
    (tmp_path / "shop.py").write_text(source)
    environment = os.environ | {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    with socket.create_server(("127.0.0.1", 0)) as web, ThreadPoolExecutor(8) as threads:
        command = f"{server.format(web.fileno())} shop:app"
        process = cluster.spawn(command, cwd=tmp_path, env=environment, pass_fds=[web.fileno()])
        url = f"http://127.0.0.1:{web.getsockname()[1]}/orders"
        answers = list(threads.map(lambda n: requests.post(url, json={"n": n}, timeout=120).json(), range(16)))
        process.terminate()
        process.wait(60)
    with lanyinglog.sync.connect(cluster.servers) as client, client.subscribe("orders.new", until="last") as messages:
        stored = {message.seq: message.json()["n"] for message in messages}
    assert [stored[answer["seq"]] for answer in answers] == list(range(16))


@needs("Chromium")
def test_a_websocket_gets_new_orders_and_ends_with_its_page(cluster, tmp_path):
    (tmp_path / "shop.py").write_text(FASTAPI + WEBSOCKET)
    with socket.create_server(("127.0.0.1", 0)) as web:
        address = f"127.0.0.1:{web.getsockname()[1]}"
        process = cluster.spawn(f"uvicorn --fd {web.fileno()} shop:app", cwd=tmp_path, pass_fds=[web.fileno()])
        assert requests.post(f"http://{address}/tea", json={"tea": "earlier"}, timeout=120).ok
        with Browser(tmp_path / "browser", f"http://{address}/openapi.json") as page:
            page.wait("location.pathname === '/openapi.json'")
            page.run(f"window.live = new WebSocket('ws://{address}/tea/live')")
            page.run("window.shown = []; live.onmessage = (event) => shown.push(event.data)")
            page.wait("live.readyState === WebSocket.OPEN")
            assert requests.post(f"http://{address}/tea", json={"tea": "oolong", "cups": 2}, timeout=120).ok
            page.wait("shown.join() === '2 x oolong'")
        process.terminate()
        process.wait(60)  # uvicorn waits for each handler


@needs("uWSGI")
@pytest.mark.parametrize("options", ["", "--threads 4", "--enable-threads --lazy-apps"])
def test_workers_that_uwsgi_forks_publish_and_end(cluster, tmp_path, options):
    """It forks in C, after the application has used the client."""
    application = FLASK + USED_BEFORE_THE_FORK + 'app.get("/orders")(lambda: str(os.getpid()))'
    if "--lazy-apps" not in options:
        application += BLOCKED_AT_THE_FORK
    (tmp_path / "shop.py").write_text(application)
    paths = os.pathsep.join([str(DOCS.parent), sysconfig.get_path("platlib")])
    environment = os.environ | {"PYTHONPATH": paths, "LANYINGLOG_SERVER": cluster.servers}
    with socket.create_server(("127.0.0.1", 0)) as web, ThreadPoolExecutor(8) as threads:
        command = f"{UWSGI} --master --workers 2 --die-on-term --need-app --module shop:app {options}"
        command += f" --http-socket fd://{web.fileno()} --harakiri 30"
        url = f"http://127.0.0.1:{web.getsockname()[1]}/orders"
        with subprocess.Popen(command.split(), cwd=tmp_path, env=environment, pass_fds=[web.fileno()]) as process:
            try:
                answers = list(threads.map(lambda n: requests.post(url, json={"n": n}, timeout=60).json(), range(8)))
                workers = set()
                while len(workers) < 2:  # SIGTERM would interrupt one that is still importing the application
                    workers |= set(threads.map(lambda _: int(requests.get(url, timeout=60).text), range(8)))
            finally:
                process.terminate()
            assert process.wait(50) == 0  # after 60 s it would kill its workers
    assert len({answer["seq"] for answer in answers}) == 8


def test_a_queryset_is_read_in_the_callers_transaction(cluster):
    done = subprocess.run(
        [sys.executable, "-c", QUERYSETS, cluster.servers], capture_output=True, text=True, timeout=120
    )
    assert done.stdout == "2 2 2\n", done.stderr


def run_pytest(directory, home):
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONDONTWRITEBYTECODE": "1"}
    environment |= {"HOME": str(home), "XDG_RUNTIME_DIR": str(home)}  # gunicorn puts a socket there
    command = [sys.executable, "-m", "pytest", "-p", "lanyinglog.pytest_plugin", "-p", "no:cacheprovider"]
    command += ["--strict-markers", "-c", os.devnull, "--rootdir", directory]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_fixtures_work_as_documented(tmp_path):
    for number, documented in enumerate(re.findall(r"```python\n(.*?)```", (DOCS / "testing.md").read_text(), re.S)):
        (tmp_path / f"test_documented_{number}.py").write_text(documented)
    (tmp_path / "test_redirected.py").write_text(REDIRECTED)
    assert "7 passed" in run_pytest(tmp_path, tmp_path)


@pytest.mark.parametrize("variable", ["LANYINGLOG_SERVER", "LANYINGLOG_DIR"])
def test_tests_reach_the_cluster_of_the_variables_only_on_purpose(tmp_path, monkeypatch, variable):
    (tmp_path / "test_shop.py").write_text(BESIDE_A_REAL_CLUSTER)
    with temporary_cluster() as real, lanyinglog.sync.connect(real.servers) as client:
        values = {"LANYINGLOG_SERVER": real.servers, "LANYINGLOG_DIR": str(real.directory)}
        monkeypatch.setenv(variable, values[variable])
        assert "10 passed" in run_pytest(tmp_path, tmp_path)
        assert [stat.topic for stat in client.topics()] == ["meant.afterwards", "meant.later", "meant.off"]


def test_modules_share_a_cluster_that_each_test_finds_empty(tmp_path):
    for name in ("test_first.py", "test_second.py"):
        (tmp_path / name).write_text(SHARING)
    assert "4 passed" in run_pytest(tmp_path, tmp_path)
    assert len(set((tmp_path / "clusters").read_text().split())) == 1


def test_the_flask_example_passes_its_own_test_in_under_40_lines(tmp_path):
    example = DOCS / "examples" / "flask_orders"
    assert sum(len(file.read_text().splitlines()) for file in example.glob("*.py")) < 40
    assert "1 passed" in run_pytest(example, tmp_path)


@needs("Chromium")
def test_the_tea_shops_page_shows_an_order_live_and_then_that_the_tea_is_sold_out(tmp_path):
    options = {"cwd": DOCS / "examples" / "tea_shop", "env": os.environ | {"PYTHONDONTWRITEBYTECODE": "1"}}
    newest = "document.querySelector('li').textContent"
    with temporary_cluster() as cluster, socket.create_server(("127.0.0.1", 0)) as web:
        assert cluster.spawn("lanyinglog table increment tea.stock oolong --by 3 --timeout 60").wait(120) == 0
        cluster.spawn(f"uvicorn shop:app --fd {web.fileno()}", pass_fds=[web.fileno()], **options)
        with Browser(tmp_path, f"http://127.0.0.1:{web.getsockname()[1]}/") as page:
            page.wait("Boolean(document.forms[0]?.onsubmit)")
            page.run("document.forms[0].requestSubmit()")
            page.wait(f"{newest} === 'No. 1: 2 × oolong, placed'")
            cluster.spawn("lanyinglog work kitchen 'tea.placed.*' kitchen:cook", **options)
            page.wait(f"{newest} === 'No. 1: 2 × oolong, ready'")
            page.run("document.forms[0].requestSubmit()")
            page.wait(f"{newest} === 'there is not enough oolong left'")
