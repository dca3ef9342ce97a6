"""The settings that a new node or edge of a local cluster takes from one of its nodes.

It never depends on a file in that node's directory, which is deleted after the node has been replaced.
"""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Any

from lanyinglog.cli.local.scrape_targets import metrics_address
from lanyinglog.cli.terminal import output
from lanyinglog.net.address import PORT_MAX, Address
from lanyinglog.node.settings import node_settings_in
from lanyinglog.process.settings import TLS_KEYS


def inherited_settings(node_settings: Path, directory: Path, role: str, client: Address) -> list[str]:
    """The lines for the settings of the ``role`` (node or edge) in ``directory``, which must exist. With TLS, this also
    writes its certificate there. Raises `ConfigError`.
    """
    found = node_settings_in(node_settings)
    shared = {key: found[key] for key in (*TLS_KEYS, "web_open", "mqtt_open", "mqtt_unaltered") if key in found}
    if all(key in shared for key in TLS_KEYS):
        shared |= _own_tls(shared, node_settings.parent, directory, role, client.host)
    lines = [f"{key} = {_as_toml(value, directory)}" for key, value in shared.items()]
    if found.get("metrics_tls_listen") and metrics_address(client).port <= PORT_MAX:
        lines.append(f'metrics_tls_listen = "{metrics_address(client)}"')
    return lines


def _own_tls(shared: dict[str, Any], source: Path, directory: Path, role: str, host: str) -> dict[str, Path]:
    """Gives the new node or edge its own TLS files in ``directory``, and returns their paths by setting. Files that are
    there already are kept: the user has put them there, or an interrupted call.
    """
    from lanyinglog.cli.certificates import CA_FILE, CertificateAuthority

    own = dict(zip(TLS_KEYS, (directory / name for name in (f"{role}.pem", f"{role}.key", CA_FILE)), strict=True))
    if not (own["tls_cert"].exists() and own["tls_key"].exists()):
        authority = CertificateAuthority.among(directory.parent, trusted=shared["tls_ca"])
        if authority is not None:
            own["tls_key"].unlink(missing_ok=True)
            authority.issue(own["tls_cert"], directory.name, [host])
        elif _is_within(shared["tls_key"], source):
            output.note(
                f"lanyinglog: {directory.name} gets a copy of the private key of {source.name}, because"
                f" {directory.parent} lacks the private key of its CA."
                f" To change that, replace {own['tls_cert']} and {own['tls_key']}"
            )
    for key, file in own.items():
        if not file.exists() and _is_within(shared[key], source):
            shutil.copy(shared[key], file)
    return {key: file for key, file in own.items() if file.exists()}


def _is_within(file: Path, directory: Path) -> bool:
    return Path(os.path.normpath(file)).is_relative_to(directory)


def _as_toml(value: bool | Path, directory: Path) -> str:
    """Formats ``value`` for the settings in ``directory``. Paths are normalised so that they don't pass through another
    node's directory, which may be removed, and are relative inside the cluster directory, which may be moved.
    """
    if isinstance(value, bool):
        return json.dumps(value)
    path = os.path.normpath(value)
    is_inside = Path(path).is_relative_to(directory.parent)
    if is_inside:
        path = os.path.relpath(path, directory)
    return json.dumps(path, ensure_ascii=False)
