"""The reference of the Python API, from the signatures and docstrings in the source.

``python_api.toml`` says which names and members the pages show, and in which order. A mistake there, or a missing
docstring, raises `ValueError`, which fails the site's build, ``docs --renew`` and the test that the pages are current.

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
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from functools import cache
from itertools import zip_longest
from pathlib import Path

from generators.markup import code, paragraphs, prose, table

MemberLists = Mapping[str, Sequence[str]]
"""The ``listed`` and the ``hidden`` members of a class."""

CONTENTS = Path(__file__).with_suffix(".toml")
PAGES: dict[str, dict[str, MemberLists]] = tomllib.loads(CONTENTS.read_text())
"""The names on each page of ``docs/reference/python``, without the leading ``lanyinglog.``."""
ERRORS = PAGES.pop("errors")
SIGNATURE_COLUMNS_MAX = 100

Function = ast.FunctionDef | ast.AsyncFunctionDef
Definitions = dict[str, tuple[ast.stmt, str]]
"""The statement that defines each name of a module or class, and its docstring."""


def mistake() -> str | None:
    """Returns the first reason why a page can't be generated, such as a listed member without a docstring."""
    try:
        for name in PAGES:
            page(name)
        errors()
    except ValueError as error:
        return str(error)
    return None


def page(name: str) -> str:
    blocks: list[str] = []
    for path, lists in PAGES[name].items():
        blocks += entry(f"lanyinglog.{path}", lists)
    return paragraphs(blocks)


def errors() -> str:
    """Each class of the module, with its bases and the members that it adds to those of `LanyingError`."""
    module = importlib.import_module("lanyinglog.errors")
    common = _public_members(module.LanyingError)
    definitions = _module(module.__name__)
    if unknown := ERRORS.keys() - definitions.keys():
        raise ValueError(f"{CONTENTS.name} names errors that do not exist: {', '.join(sorted(unknown))}")
    blocks: list[str] = []
    for name, (statement, docstring) in definitions.items():
        if name.startswith("_") or not isinstance(statement, ast.ClassDef):
            continue
        members = _public_members(getattr(module, name))
        if name != "LanyingError":
            members = {member: definition for member, definition in members.items() if member not in common}
        bases = ", ".join(base for base in map(ast.unparse, statement.bases) if not base.startswith("_"))
        _require_meaning(name, docstring)
        blocks += [f"## {name}", _fenced(f"class {name}({bases})"), *_text(docstring)]
        blocks += _members(name, _listed(name, members, ERRORS.get(name, {})))
    return paragraphs(blocks)


def entry(path: str, lists: MemberLists) -> Iterator[str]:
    """The section of the class, function or constant ``path``."""
    module, _, name = path.rpartition(".")
    value = getattr(importlib.import_module(module), name)
    statement, docstring = _module(value.__module__)[name]
    _require_meaning(name, docstring)
    yield f"## {name}"
    yield _fenced(_declaration(path, statement))
    yield from _text(docstring)
    if isinstance(value, type):
        yield from _members(name, _listed(name, _public_members(value), lists))


def _public_members(owner: type) -> Definitions:
    """The members without a leading underscore, including those that it inherits within its own package."""
    package = owner.__module__.partition(".")[0]
    members: Definitions = {}
    assigned: Definitions = {}
    for base in owner.__mro__:
        if base.__module__.partition(".")[0] != package:
            continue
        statement, _ = _module(base.__module__)[base.__name__]
        assert isinstance(statement, ast.ClassDef)
        assigned = _set_on_self(statement) | assigned
        members = _definitions(statement.body) | members
    members = assigned | members
    return {name: member for name, member in members.items() if not name.startswith("_")}


def _listed(owner: str, members: Definitions, lists: MemberLists) -> Definitions:
    """The listed members, in their order. Raises `ValueError` unless the two lists name each member exactly once."""
    listed = lists.get("listed", ())
    named = [*listed, *lists.get("hidden", ())]
    for name in named:
        if name not in members:
            raise ValueError(f"{CONTENTS.name} names {owner}.{name}, which does not exist")
        if named.count(name) > 1:
            raise ValueError(f"{CONTENTS.name} names {owner}.{name} twice")
    for name, (_, docstring) in members.items():
        if name not in named:
            raise ValueError(f"{owner}.{name} is public: add it to `listed` or `hidden` in {CONTENTS.name}")
        if name in listed:
            _require_meaning(f"{owner}.{name}", docstring)
    return {name: members[name] for name in listed}


def _require_meaning(name: str, docstring: str) -> None:
    if not docstring.strip():
        raise ValueError(f"{name} is in the Python reference, so it needs a docstring")


def _members(owner: str, members: Definitions) -> Iterator[str]:
    """A table of the attributes and properties, and then a section for each method."""
    attributes = []
    methods: list[str] = []
    for name, (statement, docstring) in members.items():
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
                if isinstance(statement, ast.FunctionDef) and statement.name == "__init__":
                    found = _assigned_in_constructor(statement) | found
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                found[name] = (statement, _string(following))
            case ast.Assign(targets=targets):
                for target in targets:
                    if isinstance(target, ast.Name):
                        found[target.id] = (ast.Pass(), _string(following))
    return found


def _assigned_in_constructor(constructor: Function) -> Definitions:
    """The attributes that ``__init__`` sets. One that is set to a parameter has the type of that."""
    parameters = [*constructor.args.args, *constructor.args.kwonlyargs]
    types = {parameter.arg: parameter.annotation for parameter in parameters}
    found: Definitions = {}
    for statement, following in zip_longest(constructor.body, constructor.body[1:]):
        if isinstance(statement, ast.AnnAssign):
            annotation: ast.expr | None = statement.annotation
        elif isinstance(statement, ast.Assign):
            annotation = types.get(ast.unparse(statement.value))
        else:
            continue
        for name in _set_on_self(statement):
            declaration: ast.stmt = ast.Pass()  # its first value would tell a reader nothing
            if annotation is not None:
                declaration = ast.AnnAssign(ast.Name(name), annotation, simple=1)
            found[name] = (declaration, _string(following))
    return found


def _set_on_self(tree: ast.stmt) -> Definitions:
    """The attributes of ``self`` that are set anywhere in ``tree``, without types or docstrings."""
    found: Definitions = {}
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                found[name] = (ast.Pass(), "")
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
