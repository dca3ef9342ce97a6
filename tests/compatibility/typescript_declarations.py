"""Turns declarations into facts: what a ``.d.ts`` file exports, and the types that those mention.

It reads only the regular form that tsc writes, so that the tests need no npm. A type is taken apart into options,
arguments and alternatives, each of which is a fact. So a later release may add to them.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

from compatibility.facts import Facts

_DECLARATION = re.compile(
    r"^(export )?(?:declare )?(?:abstract )?(class|interface|type|function|const) (\w+)(.*?)(?=^[a-z]|\Z)", re.M | re.S
)
_MEMBER = re.compile(r"(static )?(?:readonly |get |set |abstract )*(\.\.\.)?([\w$]+|\[.*?\]|\{.*?\}|\".*?\")(\?)?(.*)")
Fact = tuple[str, str]


def facts(entry: Path, prefix: str = "typescript") -> Facts:
    texts = {file: re.sub(r"/\*.*?\*/", "", file.read_text(), flags=re.S) for file in entry.parent.rglob("*.d.ts")}
    lists = " ".join(re.findall(r"^export (?:type )?\{(.*?)\}", texts[entry], re.M))
    exported = {*re.findall(r"\w+", lists), *(found[3] for found in _DECLARATION.finditer(texts[entry]) if found[1])}
    exported.discard("type")
    found = {f"exports {name}": "" for name in exported}
    waiting, seen = [(entry, name) for name in exported], set()
    while waiting:
        file, name = waiting.pop()
        if (file, name) in seen:
            continue
        seen.add((file, name))
        for module in re.findall(rf"^(?:im|ex)port .*\b{name}\b.* from \"(\.[\w./]+)\.js\"", texts[file], re.M):
            imported = Path(os.path.normpath(file.parent / f"{module}.d.ts"))
            if imported in texts:  # a file outside the entry's folder belongs to another entry
                waiting.append((imported, name))
        for _, kind, declared, rest in _DECLARATION.findall(texts[file]):
            if declared == name:
                described = list(_declaration(kind, name, " ".join(rest.split()).removesuffix(";")))
                found |= dict(reversed(described))  # of overloads, the first gives the number of arguments
                waiting += [(file, word) for fact, _ in described for word in re.findall(r"(?<= )[A-Z]\w+", fact)]
    return {f"{prefix} {name}": value for name, value in found.items()}


def _split(text: str, separators: str) -> list[str]:
    """At those ``separators`` that are outside all brackets."""
    parts, depth = [""], 0
    for token in re.findall(r'=>|".*?"|.', text):
        depth += (token in "([{<") - (token in ")]}>")
        if depth == 0 and token in separators:
            parts.append("")
        else:
            parts[-1] += token
    return [part.strip() for part in parts if part.strip()]


def _bracketed(text: str) -> tuple[str, str]:
    """What is inside the bracket with which ``text`` begins, and what follows it."""
    depth = 0
    for token in re.finditer(r'=>|".*?"|.', text):
        depth += (token[0] in "([{<") - (token[0] in ")]}>")
        if depth == 0:
            return text[1 : token.start()], text[token.end() :].strip()
    raise ValueError(f"a bracket is not closed: {text}")


def _without_type_parameters(text: str) -> str:
    return _bracketed(text)[1] if text.startswith("<") else text


def _declaration(kind: str, name: str, rest: str) -> Iterator[Fact]:
    rest = _without_type_parameters(rest)
    if kind in ("class", "interface"):
        heritage, brace, body = rest.partition("{")
        for parent in _split(re.sub(r"\b(extends|implements)\b", ",", heritage), ","):
            yield f"{name} extends {parent}", ""
        rest = f": {brace}{body}"
    yield from _typed(name, rest)


def _typed(name: str, rest: str) -> Iterator[Fact]:
    """``rest`` follows a name: arguments and a result, or a type."""
    rest = _without_type_parameters(rest)
    if not rest.startswith("("):
        yield from _type(name, rest.lstrip(":= "))
        return
    inside, result = _bracketed(rest)
    required = 0
    for position, argument in enumerate(_split(inside, ","), 1):
        _, spread, _, optional, argument_type = _member(argument)
        required += not (spread or optional)
        yield from _typed(f"{name}({position})", argument_type)
    yield f"{name}()", f"called with {required} arguments"
    yield from _type(f"{name}()", result.lstrip(":=> "))


def _member(text: str) -> tuple[str, ...]:
    found = _MEMBER.fullmatch(text)
    assert found, f"can't read {text}"
    return found.groups("")


def _type(name: str, text: str) -> Iterator[Fact]:
    if re.match(r"[(<]", text) and _bracketed(_without_type_parameters(text))[1].startswith("=>"):
        yield from _typed(name, text)
    elif len(parts := _split(text, "|&")) > 1:
        for part in parts:
            yield from _type(name, part)
    elif text.startswith("{") and not _bracketed(text)[1]:
        for member in _split(text[1:-1], ";"):
            if not member.startswith(("private ", "protected ", "#")):
                static, _, key, optional, rest = _member(member)
                yield from [(f"{name}.{static}{key} is optional", "")] if optional else []
                yield from _typed(f"{name}.{static}{key}", rest)
    elif (generic := re.match(r"\w+(?=<)", text)) and not _bracketed(text[generic.end() :])[1]:
        for position, argument in enumerate(_split(text[generic.end() + 1 : -1], ","), 1):
            yield from _type(f"{name}: {generic[0]}<{position}>", argument)
    elif text:
        yield f"{name}: {text}", ""
