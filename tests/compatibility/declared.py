"""The part of the public surface that needs no cluster: names in Python, commands, settings and log events."""

from __future__ import annotations

import ast
import dataclasses
import enum
import inspect
import re
import typing
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

import click
from compatibility import program
from compatibility.facts import Facts, recorded_in

import lanyinglog

_PROTOCOLS = "enter exit aenter aexit iter next aiter anext await len getitem"
_LEVELS = ("debug", "info", "warning", "error", "critical")


# ------------------------------------------------------------------------------------------------------------- Python
def signature(name: str, function: Any) -> Facts:
    """All that decides whether a call still works: names, positions, defaults, and whether it is awaited."""
    parameters = [one for one in inspect.signature(function).parameters.values() if one.name != "self"]
    variadic = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    required = [one for one in parameters if one.default is one.empty and one.kind not in variadic]
    awaited = "awaited" if inspect.iscoroutinefunction(inspect.unwrap(function, stop=callable)) else "called"
    facts = {name: f"{awaited} with {len(required)} arguments"}
    for position, one in enumerate(parameters, 1):
        if one.kind is one.VAR_KEYWORD:
            facts[f"{name}(**)"] = ""
        elif one.kind is not one.VAR_POSITIONAL:
            place = "" if one.kind is one.KEYWORD_ONLY else f"position {position}"
            facts[f"{name}({one.name})"] = place
            if one.default is not one.empty:
                facts[f"{name}({one.name}) default"] = repr(one.default)
    return facts


def members(name: str, value: object) -> Facts:
    """The public attributes and methods of an object, and the protocols of the language that it supports."""
    name, facts = f"python {name}", {}
    inherited = {*dir(tuple if isinstance(value, tuple) else object)}
    for member in dir(value):
        found = inspect.getattr_static(type(value), member, None)
        if member.strip("_") in _PROTOCOLS.split() and member.startswith("__"):
            facts[f"{name}.{member}"] = ""
        elif not member.startswith("_") and not (member in inherited and inspect.isroutine(found)):
            is_method = inspect.isfunction(found)
            facts |= signature(f"{name}.{member}", getattr(value, member)) if is_method else {f"{name}.{member}": ""}
    if isinstance(value, tuple):
        facts[f"{name} unpacks as"] = " ".join(value._fields)  # type: ignore[attr-defined]
    return facts


def _exported(name: str, value: object) -> Facts:
    if isinstance(value, enum.EnumType):
        return {f"{name}.{one.name}": repr(one.value) for one in list[Any](value)}
    is_record = isinstance(value, type) and (issubclass(value, tuple) or dataclasses.is_dataclass(value))
    return signature(name, value) if inspect.isfunction(value) or is_record else {name: ""}


def python() -> Facts:
    facts: Facts = {}
    for module in (lanyinglog, lanyinglog.sync):
        for name in module.__all__:
            facts |= _exported(f"python {module.__name__}.{name}", getattr(module, name))
    for name, error in vars(lanyinglog.errors).items():
        if isinstance(error, type) and issubclass(error, lanyinglog.LanyingError):
            facts |= signature(f"error {name}", error.__init__)
            facts |= {f"error {name}.code": error.code, f"error {name}.outcome": error.outcome.value}
            facts |= {f"error {name} is a {base.__name__}": "" for base in error.__mro__[1:-2]}
            if getattr(lanyinglog, name, None) is error:
                facts[f"python lanyinglog.{name}"] = ""
    facts |= members("an error", lanyinglog.LanyingError("message"))
    timing, _ = typing.get_args(typing.get_type_hints(lanyinglog.connect)["timing"])
    facts |= {f"python Timing({field.name})": "" for field in dataclasses.fields(timing)}
    tokens = import_module("lanyinglog.access.tokens")
    for name, function in inspect.getmembers(tokens, inspect.isfunction):
        if not name.startswith("_") and function.__module__ == tokens.__name__:
            facts |= signature(f"python lanyinglog.access.tokens.{name}", function)
    return facts


# ----------------------------------------------------------------------------------------------------------- commands
def commands() -> Facts:
    facts: Facts = {}
    for path, context in program.commands().items():
        name = f"command {path}"
        facts[name] = ""
        arguments = [one for one in context.command.params if isinstance(one, click.Argument)]
        for position, one in enumerate(arguments, 1):
            facts[f"{name} argument {position}"] = ""
            if not one.required:
                facts[f"{name} argument {position} is optional"] = ""
            if one.nargs < 0:
                facts[f"{name} argument {position} may be repeated"] = ""
        for one in context.command.params:
            if isinstance(one, click.Option):
                facts |= _option(name, one)
    return facts


def _option(command: str, option: click.Option) -> Facts:
    name = f"{command} {option.opts[0]}"
    kind = "a switch" if option.is_flag else "takes a value"
    facts = {f"{command} {flag}": kind for flag in (*option.opts, *option.secondary_opts)}
    if not option.required:
        facts[f"{name} is optional"] = ""
    if option.multiple:
        facts[f"{name} may be repeated"] = ""
    if isinstance(option.default, str | int | float) and not option.is_flag:
        facts[f"{name} default"] = str(option.default)
    variables = [option.envvar] if isinstance(option.envvar, str) else option.envvar or ()
    facts |= {f"variable {variable} of {name.removeprefix('command ')}": "" for variable in variables}
    return facts | {f"{name} accepts {choice}": "" for choice in getattr(option.type, "choices", ())}


# ----------------------------------------------------------------------------------------------------------- settings
def settings() -> Facts:
    """The keys of a node's file, and its variables. A node gets a wrong value for each candidate, and either complains
    of the value, or calls the key unknown. Candidates are the words of such a complaint, and all recorded keys."""
    recorded = recorded_in("surface.txt")
    facts: Facts = {}
    for table, prefix in (("", "setting "), ("[limits]\n", "limit ")):
        unknown = _complaint(f"{table}zzz = [[]]")
        assert "unknown" in unknown, f"can't tell unknown keys from known ones: {unknown}"
        keys = {name.removeprefix(prefix) for name in recorded if re.fullmatch(rf"{prefix}\w+", name)}
        for key in keys | set(re.findall(r"\b[a-z][a-z0-9_]+", unknown.rpartition("zzz")[2].partition("\n")[0])):
            if "unknown" not in _complaint(f"{table}{key} = [[]]"):
                facts[prefix + key] = ""
                facts |= {f"variable {one} of a node": "" for one in _variables(key)}
    return facts


def settings_of(command: str) -> Facts:
    """The same for the file of an edge or a pusher."""
    prefix = f"setting of {command} "
    recorded = recorded_in("surface.txt")
    keys = {name.removeprefix(prefix) for name in recorded if name.startswith(prefix)}
    keys |= set(re.findall(r"\b[a-z][a-z0-9_]+", _complaint("zzz = [[]]", command).rpartition("zzz")[2]))
    return {prefix + key: "" for key in keys if "unknown" not in _complaint(f"{key} = [[]]", command)}


def _complaint(file: str, command: str = "node") -> str:
    Path("node.toml").write_text(file)
    return program.run(command, "--config", "node.toml").err


def _variables(key: str) -> Iterator[str]:
    """Those of a key's usual variables that a node reads. It is given no name, so it never starts."""
    names = [f"LANYINGLOG_{key.upper()}", *([f"LANYINGLOG_NODE_{key.upper()}"] if key.startswith("tls_") else [])]
    for name in names:
        complaints = (program.run("node", environment={name: wrong}).err for wrong in ("?", ""))
        if any(one != _without_variables() and "unknown" not in one for one in complaints):
            yield name


@cache
def _without_variables() -> str:
    return program.run("node").err


# --------------------------------------------------------------------------------------------------------- log events
def events(*, logged_only: bool) -> Facts:
    """Log events and their fields. Most take a fault to happen, so they are looked for in the source, wherever they are
    in it. Without ``logged_only`` any call counts, so that an event may pass through a wrapper such as a rate limit."""
    facts: Facts = {}
    for file in Path(lanyinglog.__file__).parent.rglob("*.py"):
        for call in ast.walk(ast.parse(file.read_text())):
            if isinstance(call, ast.Call) and (not logged_only or getattr(call.func, "attr", "") in _LEVELS):
                texts = [one.value for one in call.args if isinstance(one, ast.Constant) and type(one.value) is str]
                for event in filter(str.isidentifier, texts[:1]):
                    facts[f"event {event}"] = ""
                    facts |= {f"event {event}.{one.arg}": "" for one in call.keywords if one.arg}
    return facts
