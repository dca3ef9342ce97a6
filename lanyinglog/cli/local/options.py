"""The options that ``dev`` and ``cluster start`` share."""

from __future__ import annotations

from collections.abc import Sequence

import click

from lanyinglog.cli.local.edges import EDGES_MAX
from lanyinglog.cli.options import Count, option, stacked
from lanyinglog.process.parsers import parse_origins


def _parse_web_origins(_context: click.Context, _option: click.Parameter, text: str | None) -> Sequence[str]:
    if not text:
        return ()
    return parse_origins("--web-origins", text)


size_options = stacked(
    option("--nodes", type=Count(1, 9), help="Number of nodes of a new cluster.  [3]"),
    option(
        "--port",
        type=Count(1, 65_000),
        help="First client port of a new cluster; peer ports are +100, HTTP +200, MQTT +400.  [7420]",
    ),
)
edges_option = option(
    "--edges",
    type=Count(0, EDGES_MAX),
    help="Number of edges. Their ports are 50 above those of the nodes.  [as before, or 0]",
)
pusher_option = option(
    "--no-pusher", is_flag=True, help="Do not start a pusher. Webhooks and notifications wait until one runs."
)
web_origins_option = option(
    "--web-origins",
    metavar="URL,...",
    callback=_parse_web_origins,
    help="Allow pages from these origins (CORS), at the nodes and edges that this command starts.",
)
