"""The generated parts of the manual cover the commands and routes, and show their texts unchanged."""

import inspect
import re
import sys

import pytest
from generators import COMMITTED, PARTS, PLACEHOLDER, expand, python_api, renew
from generators.commands import JSON_OUTPUT
from generators.markup import prose
from support.manual import ROOT, site_page

import lanyinglog
from lanyinglog.cli.program import COMMANDS
from lanyinglog.client.client import Client
from lanyinglog.gateway.server import ROUTES


def sections(page: str) -> dict[str, str]:
    _, *parts = re.split(r"^#+ (.*)\n", site_page(page), flags=re.M)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def test_each_part_is_on_one_page():
    manual = "\n".join(page.read_text() for page in (ROOT / "docs").rglob("*.md"))
    used = [found["name"] for marker in (COMMITTED, PLACEHOLDER) for found in marker.finditer(manual)]
    assert sorted(used) == sorted(PARTS)


def test_renewing_replaces_only_the_generated_part_and_the_site_adds_no_copy():
    page = ROOT / "docs" / "reference" / "any.md"
    form = "Before.\n<!-- generated: errors -->\n{}<!-- end -->\nAfter.\n"
    renewed = renew(form.format("| an old row |\n"), page)
    assert renewed == form.format(f"\n{PARTS['errors']()}\n\n".replace("](docs/", "](../"))
    assert "](../protocol.md)" in renewed
    assert expand(renewed, page) == renewed


def test_the_index_links_to_every_page():
    docs = ROOT / "docs"
    linked = {docs / link for link in re.findall(r"^- \[.*\]\((.*)\)", site_page("README.md"), re.M)}
    assert set(docs.rglob("*.md")) - linked == {docs / "README.md"}


def test_commands_have_their_visible_options_variables_and_output():
    shown = sections("reference/commands.md")
    assert {*COMMANDS, "provider add apns"} <= set(shown)
    assert "`LANYINGLOG_MAX_AGE`" in shown["log set"]
    assert "`--max-age " in shown["log create"] and "LANYINGLOG_MAX_AGE" not in shown["log create"]
    assert "[--server]" in shown["log set"] and "LANYINGLOG_SERVER" not in shown["log set"]
    assert "`LANYINGLOG_SERVER`" in shown["Commands and options"]
    assert "--lock-dir" not in shown["edge"]
    assert "(../edges.md)" in shown["edge"]
    assert {name for name, text in shown.items() if "**JSON output:**" in text} == set(JSON_OUTPUT)


def test_the_python_api_has_signatures_docstrings_and_inherited_members():
    shown = sections("reference/python/client.md")
    methods = {name for name, _ in inspect.getmembers(Client, inspect.isfunction) if not name.startswith("_")}
    assert {name for name in methods if f"Client.{name}" not in shown} == {"ask_leader", "wait_routes"}
    assert "async def publish(" in shown["Client.publish"]
    assert prose(inspect.getdoc(Client.publish).partition("\n\n")[0]) in shown["Client.publish"]
    assert "| `seq: int` |" in sections("reference/python/reading.md")["Message"]
    assert "| `seq: int` |" in sections("reference/python/groups.md")["Job"]
    assert "| `position: int` |" in sections("reference/python/errors.md")["Conflict"]


KETTLE = '''
class Kettle:
    """Boils water."""

    def __init__(self, litres: float) -> None:
        self.litres = litres
        """How much it holds."""
        self.is_hot = self.is_empty = False

    def pour(self) -> None:
        """Pours the water."""

    def boil(self) -> None:
        """Boils the water."""
        self.boiled_at = 0
'''
KETTLE_LISTED = ["litres", "boil", "pour"]
KETTLE_HIDDEN = ["is_hot", "is_empty", "boiled_at"]


@pytest.fixture
def kettle(tmp_path, monkeypatch):
    """The path of a class in a module of its own."""
    (tmp_path / "kettles.py").write_text(KETTLE)
    monkeypatch.syspath_prepend(tmp_path)
    yield "kettles.Kettle"
    del sys.modules["kettles"]


def test_the_python_api_shows_only_the_listed_members_in_their_order(kettle):
    text = "\n".join(python_api.entry(kettle, {"listed": KETTLE_LISTED, "hidden": KETTLE_HIDDEN}))
    assert re.findall(r"^### (.*)", text, re.M) == ["Kettle.boil", "Kettle.pour"]
    assert re.findall(r"^\| `.*", text, re.M) == ["| `litres: float` | How much it holds. |"]


@pytest.mark.parametrize(
    ("listed", "hidden", "problem"),
    [
        ([*KETTLE_LISTED, "is_hot"], ["is_empty", "boiled_at"], "Kettle.is_hot .* needs a docstring"),
        ([*KETTLE_LISTED, "whistle"], KETTLE_HIDDEN, "Kettle.whistle, which does not exist"),
        (KETTLE_LISTED, [*KETTLE_HIDDEN, "whistle"], "Kettle.whistle, which does not exist"),
        (KETTLE_LISTED, [*KETTLE_HIDDEN, "pour"], "Kettle.pour twice"),
        (["litres", "boil"], KETTLE_HIDDEN, "Kettle.pour is public"),
        (KETTLE_LISTED, ["is_hot", "is_empty"], "Kettle.boiled_at is public"),
    ],
    ids=["no meaning", "unknown listed", "unknown hidden", "in both lists", "new method", "new attribute"],
)
def test_a_mistake_in_the_members_of_the_python_api_is_refused(kettle, listed, hidden, problem):
    with pytest.raises(ValueError, match=problem):
        list(python_api.entry(kettle, {"listed": listed, "hidden": hidden}))


def test_the_python_api_has_every_name_that_the_package_exports():
    shown = {name for names in python_api.PAGES.values() for name in names} | set(python_api.ERRORS)
    assert set(lanyinglog.__all__) - shown == {"__version__", "errors", "sync"}


def test_routes_have_their_parameters_and_schemas():
    shown = sections("reference/http-routes.md")
    for route in (route for route in ROUTES if route.gives):
        text = shown[f"`{route.method} {route.path}`"]
        assert re.findall(r"^\| `([\w-]+)`", text, re.M) == [parameter.name for parameter in route.parameters]
        for schema in (*route.takes.values(), *route.gives.values()):
            assert f"[{schema}]" in text and f"{schema} schema" in shown
    assert "| `count` | query | integer (1 to 1,000, default 100) |" in shown["`GET /v1/messages`"]
    assert "| `messages[].delivery` | yes | string |" in shown["Deliveries schema"]


@pytest.mark.parametrize(
    ("text", "markdown"),
    [
        ("orders.* or\n  a|b [3]", r"orders.\* or a\|b \[3\]"),
        ("LANYINGLOG_<KEY> _reply", r"LANYINGLOG_&lt;KEY&gt; \_reply"),
        ("``hint`` and --max-age.", "`hint` and `--max-age`."),
    ],
)
def test_help_text_is_not_read_as_markup(text: str, markdown: str):
    assert prose(text) == markdown
