"""The tables of metrics and of alert rules.

Metrics are found in the source, because a process has many of them only in a certain state, such as a leader with
groups and edges. Tests compare the tables with real scrapes.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from importlib import import_module, resources

import yaml

from generators.markup import code, prose, table

_TYPE_BY_FUNCTION = {
    **dict.fromkeys(("gauge", "gauges"), "gauge"),
    **dict.fromkeys(("counter", "counters"), "counter"),
    **dict.fromkeys(("_histogram", "HistogramMetricFamily"), "histogram"),
    "InfoMetricFamily": "info",
}
_SUFFIX_BY_TYPE = {"counter": "_total", "info": "_info"}


def metrics(*modules: str) -> str:
    trees = (ast.parse(inspect.getsource(import_module(module))) for module in modules)
    return table(("metric", "type", "label", "meaning"), sorted(row for tree in trees for row in _metrics(tree)))


def _metrics(tree: ast.Module) -> Iterator[tuple[str, str, str, str]]:
    texts: dict[str, str] = {}  # a long help text is assigned to a variable first
    for node in sorted(ast.walk(tree), key=lambda node: getattr(node, "lineno", 0)):
        match node:
            case ast.Assign([ast.Name(variable)], ast.Constant(str(text))):
                texts[variable] = text
            case ast.Call(ast.Name(function), [ast.Constant(str(name)), second, *_]) if function in _TYPE_BY_FUNCTION:
                kind = _TYPE_BY_FUNCTION[function]
                name = f"lanyinglog_{name.removeprefix('lanyinglog_')}{_SUFFIX_BY_TYPE.get(kind, '')}"
                text = texts[second.id] if isinstance(second, ast.Name) else ast.literal_eval(second)
                yield code(name), kind, _label(node), prose(text)


def _label(call: ast.Call) -> str:
    match call:
        case ast.Call(args=[_, _, ast.Constant(label), _]):
            return code(label)
        case ast.Call(keywords=[ast.keyword("labels", labels)]):
            return ", ".join(map(code, ast.literal_eval(labels)))
    return ""


def alerts() -> str:
    groups = yaml.safe_load((resources.files("lanyinglog.cli.provisioning") / "alerts.yml").read_text())["groups"]
    rows = []
    for rule in (rule for group in groups for rule in group["rules"]):
        text = rule["annotations"]["summary"]
        text = re.sub(r"{{[^$]*\$(?:labels\.)?(\w+).*?}}", lambda found: found[1].upper(), text)
        rows.append((code(rule["alert"]), rule["labels"]["severity"], prose(text)))
    return table(("alert", "severity", "summary"), rows)
