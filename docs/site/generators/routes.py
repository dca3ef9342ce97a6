"""The reference of the HTTP API, from the OpenAPI document."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from generators.markup import bounds, code, paragraphs, prose, table
from lanyinglog.gateway.openapi.openapi import SCHEMAS, describe
from lanyinglog.gateway.server import ROUTES

Json = Mapping[str, Any]
"""An object of the OpenAPI document."""


def routes() -> str:
    document = describe(ROUTES)
    by_tag = {tag["name"]: [f"## {tag['name'].capitalize()}"] for tag in document["tags"]}
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            by_tag[operation["tags"][0]] += [f"### `{method.upper()} {path}`", *_operation(operation)]
    return paragraphs(map(paragraphs, by_tag.values()))


def schemas() -> str:
    blocks = []
    for name, schema in sorted(SCHEMAS.items()):
        fields = table(("field", "required", "value", "meaning"), _fields(schema))
        kind = "" if "properties" in schema else f"Type: {_type(schema)}."
        blocks += [f"### {name} schema", _meaning(schema), kind, fields]
    return paragraphs(blocks)


def _operation(operation: Json) -> Iterator[str]:
    yield prose(operation["description"])
    parameters = operation.get("parameters", ())
    rows = [(code(row["name"]), row["in"], _type(row["schema"]), prose(row["description"])) for row in parameters]
    yield table(("parameter", "in", "value", "meaning"), rows)
    if body := operation.get("requestBody"):
        yield f"The body is {_content(body)}."
    statuses = ", ".join(sorted(operation["responses"].keys() - {"200"}))
    yield f"The response is {_content(operation['responses']['200'])}. [Errors](docs/http-api.md#errors): {statuses}."


def _content(body: Json) -> str:
    return ", or ".join(f"{_type(content['schema'])} as `{kind}`" for kind, content in body["content"].items())


def _forms(schema: Json) -> list[Json]:
    return [*schema.get("anyOf", ()), *schema.get("oneOf", ())]


def _meaning(schema: Json) -> str:
    return prose(" ".join(form.get("description", "") for form in (schema, *_forms(schema))))


def _fields(schema: Json, path: str = "") -> Iterator[tuple[str, str, str, str]]:
    """A row for each field, even for those of nested objects that have no schema of their own."""
    for name, field in schema.get("properties", {}).items():
        inner = f"{path}.{name}".lstrip(".")
        yield code(inner), "yes" if name in schema.get("required", ()) else "", _type(field), _meaning(field)
        yield from _fields(field, inner)
    for form in (*_forms(schema), *schema.get("allOf", ())):
        yield from _fields(form, path)
    for key, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(schema.get(key), dict):
            yield from _fields(schema[key], path + suffix)


def _type(schema: Json) -> str:
    match schema:
        case {"$ref": target}:
            name = target.rpartition("/")[2]
            return f"[{name}](#{name.lower()}-schema)"
        case {"const": value}:
            return code(json.dumps(value).strip('"'))
        case {"enum": values}:
            return ", ".join(map(code, values))
        case {"format": "binary"}:
            return "bytes"
        case {"type": str(kind)}:
            return _with_details(kind, schema)
        case {"type": [kind, *others]}:
            return " or ".join([_with_details(kind, schema), *others])
        case {"allOf": [base, *_]}:
            return f"{_type(base)} with further fields"
    return " or ".join(dict.fromkeys(map(_type, _forms(schema)))) or "any"


def _with_details(kind: str, schema: Json) -> str:
    details = [bounds(schema.get("minimum"), schema.get("maximum"))]
    for key in ("Length", "Items"):
        if length := bounds(schema.get(f"min{key}"), schema.get(f"max{key}")):
            details.append(f"length {length}")
    details += [f"default {schema['default']}"] if "default" in schema else []
    details += [f"such as `{json.dumps(example)}`" for example in schema.get("examples", ())]
    text = f"{kind} ({', '.join(filter(None, details))})" if any(details) else kind
    members = schema.get("items") or schema.get("additionalProperties")
    return f"{text} of {_type(members)}" if isinstance(members, dict) else text
