"""The reference of the Python API, from the signatures and docstrings in the source.

It reads the source, because a running program does not know the docstrings of attributes. The text is then also
the same under every version of Python.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache
from itertools import zip_longest
from pathlib import Path

from generators.markup import code, paragraphs, prose, table

PAGES: Mapping[str, str] = {
    "client": "connect from_environment Client ClientState NodeFailure FailureKind sign_token",
    "publishing": "Publisher BatchBuilder Ack Acks Pending Later DelayedMessage CancelOutcome",
    "reading": "Message Subscription HistoryPage TopicStat topic_token",
    "groups": """
        Jobs Job client.transaction.Transaction current_worker client.handlers.CurrentWorker process_span
        Fate Fates JobStatus JobState JobPage
    """,
    "tables": "Table Row RowPage DELETE Watch TableStat Change Condition",
    "rooms": "client.rooms.Rooms RoomMember RosterChange room_topic Presence PresenceChange",
    "push": """
        client.push.notifications.Notifications client.push.templates.Templates client.push.audiences.Audiences
        client.push.broadcasts.Broadcasts client.push.webhooks.Webhooks push.broadcasts.report.BroadcastInfo
        push.webhooks.info.WebhookInfo Notification notification notification_id
    """,
    "logins": "client.logins.Logins client.logins.LoginInfo client.logins.ImportedLogins",
    "outbox": "outbox.insert outbox.notify",
    "testing": "cli.local.temporary.TemporaryCluster",
}
"""The names on each page of ``docs/reference/python``, without the leading ``lanyinglog.``."""
SIGNATURE_COLUMNS_MAX = 100

Function = ast.FunctionDef | ast.AsyncFunctionDef
Definitions = dict[str, tuple[ast.stmt, str]]
"""The statement that defines each name of a module or class, and its docstring."""


def page(name: str) -> str:
    blocks: list[str] = []
    for path in PAGES[name].split():
        blocks += _entry(f"lanyinglog.{path}")
    return paragraphs(blocks)


def errors() -> str:
    """Each error, with its bases and the members that it adds to theirs."""
    module = importlib.import_module("lanyinglog.errors")
    blocks: list[str] = []
    for name, (statement, docstring) in _module(module.__name__).items():
        if name.startswith("_") or not docstring:
            continue
        blocks.append(f"## {name}")
        if isinstance(statement, ast.ClassDef):
            bases = ", ".join(base for base in map(ast.unparse, statement.bases) if not base.startswith("_"))
            members = {name: member for name, member in _definitions(statement.body).items() if member[1]}
            blocks += [_fenced(f"class {name}({bases})"), *_text(docstring), *_members(name, members)]
        else:
            blocks += [_fenced(_declaration(name, statement)), *_text(docstring)]
    return paragraphs(blocks)


def _entry(path: str) -> Iterator[str]:
    module, _, name = path.rpartition(".")
    value = getattr(importlib.import_module(module), name)
    statement, docstring = _module(value.__module__)[name]
    yield f"## {name}"
    yield _fenced(_declaration(path, statement))
    yield from _text(docstring)
    if isinstance(value, type):
        yield from _members(name, _with_inherited(value))


def _with_inherited(owner: type) -> Definitions:
    members: Definitions = {}
    for base in owner.__mro__:
        if not base.__module__.startswith("lanyinglog."):
            continue
        statement, _ = _module(base.__module__)[base.__name__]
        assert isinstance(statement, ast.ClassDef)
        for name, member in _definitions(statement.body).items():
            members.setdefault(name, member)
    return members


def _members(owner: str, members: Definitions) -> Iterator[str]:
    """A table of the public attributes and properties, and then a section for each public method."""
    attributes = []
    methods: list[str] = []
    for name, (statement, docstring) in members.items():
        if name.startswith("_"):
            continue
        if isinstance(statement, Function) and not _is_property(statement):
            methods += [f"### {owner}.{name}", _fenced(_declaration(name, statement)), *_text(docstring)]
        else:
            # A bar would end the cell on GitHub, and the site would show the backslash that escapes it there.
            declaration = " or ".join(code(part) for part in _declaration(name, statement).split(" | "))
            attributes.append((declaration, prose(docstring)))
    yield table(("attribute", "meaning"), attributes)
    yield from methods


@cache
def _module(name: str) -> Definitions:
    module = sys.modules[name]
    tree = ast.parse(Path(str(module.__file__)).read_text())
    for node in ast.walk(tree):
        if isinstance(node, ast.arguments):
            node.defaults = [_resolved(default, vars(module)) for default in node.defaults]
            node.kw_defaults = [default and _resolved(default, vars(module)) for default in node.kw_defaults]
    return _definitions(tree.body)


def _resolved(default: ast.expr, names: dict[str, object]) -> ast.expr:
    """A default's number or text in place of the name of a constant, which a reader could not look up."""
    value = None
    if isinstance(default, ast.Name):
        value = names.get(default.id)
    elif isinstance(default, ast.JoinedStr):
        value = eval(ast.unparse(default), names)
    if isinstance(value, int | float | str) and not isinstance(value, Enum):
        return ast.Constant(value)
    return default


def _definitions(body: list[ast.stmt]) -> Definitions:
    """Of a function's overloads, the last definition counts. A property counts with its getter."""
    found: Definitions = {}
    for statement, following in zip_longest(body, body[1:]):
        match statement:
            case ast.FunctionDef(decorator_list=[ast.Attribute(attr="setter")]):
                pass
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                found[statement.name] = (statement, ast.get_docstring(statement) or "")
                if statement.name == "__init__":
                    found = _assigned_to_self(statement.body) | found
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                found[name] = (statement, _string(following))
    return found


def _assigned_to_self(body: list[ast.stmt]) -> Definitions:
    found: Definitions = {}
    for statement, following in zip_longest(body, body[1:]):
        match statement:
            case ast.AnnAssign(target=ast.Attribute(value=ast.Name(id="self"), attr=name), annotation=annotation):
                found[name] = (ast.AnnAssign(ast.Name(name), annotation, simple=1), _string(following))
            case ast.Assign(targets=[ast.Attribute(value=ast.Name(id="self"), attr=name)]):
                found[name] = (ast.Pass(), _string(following))  # its first value would tell a reader nothing
    return found


def _string(statement: ast.stmt | None) -> str:
    match statement:
        case ast.Expr(value=ast.Constant(value=str(text))):
            return inspect.cleandoc(text)
    return ""


def _is_property(function: Function) -> bool:
    return any(ast.unparse(decorator).endswith("property") for decorator in function.decorator_list)


def _declaration(name: str, statement: ast.stmt) -> str:
    match statement:
        case ast.ClassDef():
            return f"class {name}"
        case ast.FunctionDef(returns=ast.expr() as result) if _is_property(statement):
            return f"{name}: {ast.unparse(result)}"
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            return _signature(name, statement)
        case ast.AnnAssign(annotation=annotation):
            return f"{name}: {ast.unparse(annotation)}"
        case ast.Assign(value=ast.Constant() as value):
            return f"{name} = {ast.unparse(value)}"
    return name


def _signature(name: str, function: Function) -> str:
    """One line, or one for each parameter if that would be too long."""
    decorators = "".join(f"@{ast.unparse(decorator)}\n" for decorator in function.decorator_list)
    start = f"def {name}("
    if isinstance(function, ast.AsyncFunctionDef):
        start = f"async {start}"
    end = ")"
    if function.returns:
        end += f" -> {ast.unparse(function.returns)}"
    parameters = [parameter for parameter in _parameters(function.args) if parameter not in ("self", "cls")]
    line = start + ", ".join(parameters) + end
    if len(line) <= SIGNATURE_COLUMNS_MAX:
        return decorators + line
    return decorators + "\n".join([start, *(f"    {parameter}," for parameter in parameters), end])


def _parameters(arguments: ast.arguments) -> Iterator[str]:
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + list(arguments.defaults)
    for argument, default in zip(positional, defaults, strict=True):
        yield _parameter(argument, default)
        if [argument] == arguments.posonlyargs[-1:]:
            yield "/"
    if arguments.vararg:
        yield f"*{ast.unparse(arguments.vararg)}"
    elif arguments.kwonlyargs:
        yield "*"
    yield from map(_parameter, arguments.kwonlyargs, arguments.kw_defaults)
    if arguments.kwarg:
        yield f"**{ast.unparse(arguments.kwarg)}"


def _parameter(argument: ast.arg, default: ast.expr | None) -> str:
    if default is None:
        return ast.unparse(argument)
    return f"{ast.unparse(argument)} = {ast.unparse(default)}"


def _text(docstring: str) -> Iterator[str]:
    """A docstring's paragraphs. An indented one is code."""
    for paragraph in docstring.split("\n\n"):
        if paragraph.startswith("    "):
            yield _fenced(textwrap.dedent(paragraph))
        elif paragraph.startswith("- "):
            yield "\n".join(f"- {prose(item)}" for item in re.split(r"^- ", paragraph, flags=re.M)[1:])
        else:
            yield prose(re.sub(r"::$", ":", paragraph))


def _fenced(source: str) -> str:
    return f"```python\n{source}\n```"
