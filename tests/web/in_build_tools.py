"""The package in webpack, and the HTTP API in openapi-typescript: ``python3 tests tests/web/in_build_tools.py``.

It needs the npm registry, so it is not part of ``python3 tests``.
"""

from __future__ import annotations

from pathlib import Path

import pytest
import requests
from support.cli_process import Cluster
from support.ports import free_port
from web.apps.in_hermes import run_in
from web.node import ROOT

TOOLS = "webpack@5 webpack-cli@6 openapi-typescript@7 typescript@5"
PROGRAM = """
import { connect } from "lanyinglog"
const client = await connect("%s")
await client.publish("orders.eu", "tea")
await client.close()
"""
BODIES = """
import type { paths } from "./api"
type Body<Path extends keyof paths, Method extends "post" | "put"> =
  paths[Path][Method] extends { requestBody?: { content: { "application/json": infer Json } } } ? Json : never
export const messages: Body<"/v1/messages", "post">[] = [
  { topic: "orders.eu", payload: { item: "tea" } },
  { table: "stock", key: "tea", value: { left: 17 } },
  { notify: { user: "anna", template: "ready", args: { cups: 2 }, data: { order: "42" } } },
]
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    project = tmp_path_factory.mktemp("shop")
    (project / "package.json").write_text("{}")
    run_in(project, "npm pack --silent", ROOT / "lanyinglog/web/sdk")
    run_in(project, f"npm install --no-audit --ignore-scripts {TOOLS}", *project.glob("*.tgz"))
    return project


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory):
    cluster = Cluster(tmp_path_factory.mktemp("nodes") / "cluster", free_port())
    try:
        assert cluster.start().code == 0
        yield cluster
    finally:
        cluster.stop()


def test_webpack_bundles_the_client_for_pages_and_for_node(project: Path, cluster: Cluster) -> None:
    (project / "index.mjs").write_text(PROGRAM % f"127.0.0.1:{cluster.port}")
    for target in "web", "node":
        run_in(project, f"npx webpack ./index.mjs --mode production --fail-on-warnings --target {target}")
    run_in(project, "node dist/main.js")


def test_generated_types_take_json_objects(project: Path, cluster: Cluster) -> None:
    document = requests.get(f"http://127.0.0.1:{cluster.port + 200}/openapi.json", timeout=60)
    (project / "openapi.json").write_bytes(document.content)
    (project / "use.ts").write_text(BODIES)
    run_in(project, "npx openapi-typescript openapi.json -o api.ts")
    run_in(project, "npx tsc --strict --noEmit --skipLibCheck --target es2022 --module preserve use.ts")
    empty = [line for line in (project / "api.ts").read_text().splitlines() if "Record<string, never>" in line]
    assert [line for line in empty if not line.startswith("export type")] == []
