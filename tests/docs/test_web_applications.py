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
from prerequisites import UWSGI, needs

import lanyinglog
from lanyinglog.cli.local.temporary import temporary_cluster

DOCS = Path(__file__).resolve().parents[2] / "docs"
FLASK, DJANGO, FASTAPI = re.findall(r"```python\n(.*?)```", (DOCS / "web-frameworks.md").read_text(), re.DOTALL)
DJANGO_PROJECT = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import path
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
urlpatterns, app = [path("orders", order)], get_wsgi_application()
"""
USED_BEFORE_THE_FORK = """
import ssl
log.publish("started", "")
secured = lanyinglog.sync.connect(tls=ssl.create_default_context())  # made before gevent patches its class
app.before_request(lambda: secured.unanswered or None)  # opens it, without a connection
"""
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


@needs("uWSGI")
@pytest.mark.parametrize("options", ["", "--threads 4", "--enable-threads --lazy-apps"])
def test_workers_that_uwsgi_forks_publish_and_end(cluster, tmp_path, options):
    """It forks in C, after the application has used the client."""
    (tmp_path / "shop.py").write_text(FLASK + USED_BEFORE_THE_FORK + '\napp.get("/orders")(lambda: str(os.getpid()))')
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
    (documented,) = re.findall(r"```python\n(.*?)```", (DOCS / "testing.md").read_text(), re.DOTALL)
    (tmp_path / "test_documented.py").write_text(documented)
    (tmp_path / "test_redirected.py").write_text(REDIRECTED)
    assert "4 passed" in run_pytest(tmp_path, tmp_path)


def test_the_flask_example_passes_its_own_test_in_under_40_lines(tmp_path):
    example = DOCS / "examples" / "flask_orders"
    assert sum(len(file.read_text().splitlines()) for file in example.glob("*.py")) < 40
    assert "1 passed" in run_pytest(example, tmp_path)
