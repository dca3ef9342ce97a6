"""The fenced blocks of the guides, and what runs each.

A block is either named in `LISTED`, or taken by the test that has ``@follows(PAGE)``, which fails if it leaves one out.
``docs/test_guide_blocks.py`` fails for a guide that has neither. So a new block needs a step in its page's test, or an
entry here.
"""

from __future__ import annotations

import re
import textwrap
from dataclasses import dataclass

import yaml

from support.manual import ROOT

DOCS = ROOT / "docs"
_SECTIONS_WITHOUT_GUIDES = ("Home", "Contents", "Reference", "Internals")
_FENCED = re.compile(r"^( *)```(\w*)[^\n]*\n(.*?)^\1```", re.S | re.M)


@dataclass(frozen=True, slots=True)
class Block:
    line: int
    language: str
    code: str


@dataclass(frozen=True, slots=True)
class Every:
    """Selects all blocks of a page in ``languages``. It is only for a test that would notice a further one."""

    languages: str


Selector = str | Every
"""A text selects the one block that contains it."""


@dataclass(frozen=True, slots=True)
class RunBy:
    """``file`` reads the block from the page, and runs, compiles or loads it. The path begins at ``tests/``."""

    file: str


@dataclass(frozen=True, slots=True)
class NotRun:
    reason: str
    similar_test: str = ""
    """A file that takes the same steps, but does not read them from the page."""


OUTPUT = NotRun("it shows output, not something to run")
_ANDROID_SDK = NotRun("it needs the SDK of a push service, and a phone")
_IOS = NotRun("it needs Xcode, and an iPhone")
_KUBERNETES = NotRun("it needs Kubernetes")
_PACKAGE_INDEX = "it installs from a package index"
_PYTHON = Every("python")
_CLIENT_DOCS = RunBy("client/test_docs.py")
_GUIDES = RunBy("docs/test_guides.py")
_JAVA_PACKAGE = RunBy("../jepsen-style/acceptance/checks/java_package.py")
_OUTBOX = RunBy("outbox/test_outbox.py")
_RECOVERY = RunBy("../jepsen-style/acceptance/checks/recovery.py")
_TUTORIAL = RunBy("docs/test_tutorial.py")
_WEB_APPLICATIONS = "docs/test_web_applications.py"

LISTED: dict[str, dict[Selector, RunBy | NotRun]] = {
    "any-backend.md": {
        "go run orders.go": NotRun("Maven would download, and build in the checkout", "docs/test_any_backend.py"),
        "openapi-generator-cli": NotRun("its generators come from package indexes", "web/in_build_tools.py"),
    },
    "archive.md": dict.fromkeys(
        ("lanyinglog audit", "--dir copy --no-pusher", "table load", "duckdb"), RunBy("cli/test_archive.py")
    ),
    "backup.md": {
        "--ca-from": _RECOVERY,
        "/backups/finished": NotRun("it needs nodes of a later release", "cli/test_backup.py"),
    },
    "broadcasts.md": {_PYTHON: _GUIDES, "not known yet": OUTPUT},
    "concepts.md": {"producers append": NotRun("it is a diagram")},
    "conditions.md": {
        _PYTHON: RunBy("client/test_conditions.py"),
        "done\ndone\n": RunBy("client/test_conditions.py"),
        "while true": RunBy("cli/test_conditions.py"),
        "--last-seq-file": RunBy("cli/test_conditions.py"),
    },
    "consumer-groups.md": {_PYTHON: RunBy("client/test_worker.py"), "group reject": RunBy("cli/test_group_changes.py")},
    "dashboard.md": {"key add operators": _GUIDES},
    "delayed-messages.md": {_PYTHON: RunBy("client/test_worker.py")},
    "deployment.md": {
        "python3 -m venv": NotRun(_PACKAGE_INDEX, "../jepsen-style/acceptance/vm/image.py"),
        "init --dir trial": RunBy("cli/test_init.py"),
        Every("toml"): RunBy("docs/test_settings.py"),
        "LANYINGLOG_NODE=": RunBy("docs/test_settings.py"),
        "LANYINGLOG_NODE_TLS_CERT=": RunBy("docs/test_settings.py"),
        "docker compose": NotRun("it needs containers"),
        "kubectl create namespace": _KUBERNETES,
        "--dry-run=client": _KUBERNETES,
        "kubernetes-edges.yaml": _KUBERNETES,
    },
    "doctor.md": {"PROBLEM": OUTPUT},
    "examples/README.md": {
        "classroom.py": NotRun("it is a program that waits for people at its page", "docs/test_example_pages.py"),
        "--database": NotRun("it needs the database of another machine", "docs/test_examples.py"),
        "pip install fastapi": NotRun(_PACKAGE_INDEX, "docs/test_production.py"),
        "pip install flask": NotRun(_PACKAGE_INDEX, _WEB_APPLICATIONS),
    },
    "faq.md": {_PYTHON: _GUIDES, "may not publish": OUTPUT},
    "history.md": {_PYTHON: _CLIENT_DOCS, "lanyinglog history": RunBy("client/test_history.py"), '"counts"': OUTPUT},
    "installing.md": {"python3 -m venv": NotRun(_PACKAGE_INDEX), "py -m venv": NotRun("it needs Windows")},
    "java-client.md": {
        "javadoc:javadoc": NotRun("it installs into the user's Maven repository", "client/test_java.py"),
        "<dependency>": _JAVA_PACKAGE,
        Every("java"): RunBy("client/test_java.py"),
        "spring-boot:run": NotRun("Maven would download, and build in the checkout", "docs/test_spring_boot.py"),
    },
    "javascript-client.md": {Every("js"): RunBy("web/test_cluster.py")},
    "logs.md": {_PYTHON: _CLIENT_DOCS},
    "failing-jobs.md": {"sentry_sdk.init": RunBy("cli/test_work.py"), "rate limit": RunBy("client/test_worker.py")},
    "message-fate.md": {"lanyinglog fate 1": RunBy("cli/test_fate.py"), "billing: dead": OUTPUT},
    "mobile-apps.md": {
        "class ShopApp": _JAVA_PACKAGE,
        "class ShopActivity": _JAVA_PACKAGE,
        "it needs Firebase": _ANDROID_SDK,
        "it needs Xiaomi": _ANDROID_SDK,
        "class AppDelegate": _IOS,
        "class NotificationService": _IOS,
        "platform: wx": NotRun("it needs WeChat", "web/test_apps.py"),
    },
    "monitoring.md": {"degraded": OUTPUT},
    "mqtt.md": {_PYTHON: _GUIDES, "Backlog MqttHost": NotRun("it needs a Tasmota device")},
    "notifications.md": {_PYTHON: _GUIDES},
    "operations.md": {"backup rescue": _RECOVERY, "kept.jsonl": _RECOVERY},
    "outbox.md": dict.fromkeys(("import sqlite3", "from django.db", "BEGIN;", "[outbox]"), _OUTBOX),
    "permissions.md": {Every("sh"): RunBy("docs/test_production.py")},
    "presence.md": {_PYTHON: _GUIDES},
    "production.md": {Every("python sh"): RunBy("docs/test_production.py")},
    "providers.md": {
        "from urllib.parse": RunBy("cli/test_provider_commands.py"),
        "entry-points": NotRun("it is a part of a package's metadata", "cli/test_provider_commands.py"),
    },
    "python-client.md": {_PYTHON: _CLIENT_DOCS},
    "react.md": {
        Every("tsx"): RunBy("web/test_stores.py"),
        'from "vue"': NotRun("it needs Vue"),
        "platform: wx": NotRun("it needs WeChat"),
    },
    "record.md": dict.fromkeys(("CREATE TABLE positions", "import text", "DELETE FROM"), _OUTBOX),
    "retention.md": {_PYTHON: _CLIENT_DOCS},
    "reverse-proxy.md": dict.fromkeys(("reverse_proxy", "upstream"), RunBy("docs/test_proxies.py")),
    "rich-notifications.md": {_PYTHON: _GUIDES},
    "rooms.md": {
        **dict.fromkeys(
            ("mkdir pages", "key add chat", "<!doctype", "echo", "room remove", "def token_for", "key test"), _TUTORIAL
        ),
        **dict.fromkeys(('client.rooms.add("7b", ["anna"', "import unquote"), RunBy("web/test_room_clients.py")),
    },
    "slow-links.md": {_PYTHON: _CLIENT_DOCS},
    "tables.md": {
        _PYTHON: _CLIENT_DOCS,
        **dict.fromkeys(("table put prices", "key add web", "table set carts"), RunBy("cli/test_tables.py")),
    },
    "testing.md": {_PYTHON: RunBy(_WEB_APPLICATIONS)},
    "tokens.md": {_PYTHON: _GUIDES, "--jwks": NotRun("it needs an identity provider")},
    "tutorial.md": {Every("html python sh text"): _TUTORIAL},
    "web-frameworks.md": {_PYTHON: RunBy(_WEB_APPLICATIONS)},
    "webhooks.md": {_PYTHON: _GUIDES, '"timestamp"': OUTPUT},
    "zones.md": {_PYTHON: _GUIDES},
}


def guide_pages() -> list[str]:
    """The task pages of the site's navigation, as paths below ``docs/``."""
    settings = yaml.load((DOCS / "site" / "mkdocs.yml").read_text(), yaml.BaseLoader)
    pages = []
    for section in settings["nav"]:
        ((title, entries),) = section.items()
        if title not in _SECTIONS_WITHOUT_GUIDES:
            pages += re.findall(r"docs/([\w/.-]+\.md)", str(entries))
    return pages


def parse_blocks(text: str) -> list[Block]:
    """Finds the blocks within lists, and those without a language, too."""
    return [
        Block(text.count("\n", 0, fenced.start()) + 1, fenced[2], textwrap.dedent(fenced[3]))
        for fenced in _FENCED.finditer(text)
    ]


def blocks_of(page: str) -> list[Block]:
    return parse_blocks((DOCS / page).read_text())


def select(page: str, selector: Selector) -> list[Block]:
    if isinstance(selector, Every):
        found = [block for block in blocks_of(page) if block.language in selector.languages.split()]
        assert found, f"{page} has no block in {selector.languages}"
        return found
    found = [block for block in blocks_of(page) if selector in block.code]
    assert len(found) == 1, f"{selector!r} must be in one block of {page}, not at {[block.line for block in found]}"
    return found


def unlisted(page: str) -> list[Block]:
    listed = {block for selector in LISTED.get(page, {}) for block in select(page, selector)}
    return [block for block in blocks_of(page) if block not in listed]


def advice(page: str, blocks: list[Block]) -> str:
    places = ", ".join(f"docs/{page}:{block.line}" for block in blocks)
    return (
        f'no test runs the blocks at {places}. Run them in the test of tests/docs that has @follows("{page}"), '
        "or add them to LISTED in tests/support/docs/guide_blocks.py, with their test or the reason for having none"
    )
