"""Reads a node's HTTP pages that need no login. `coord endpoint` falls back on them when it has no credentials."""

from __future__ import annotations

import json
import re
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Final

from attrs import frozen

from coord.cli.global_flags import Settings
from coord.cli.output.rows import Row, go_bool
from coord.client.connection.endpoints import parse_endpoint
from coord.client.responses import Health
from coord.errors import Kind
from coord.limits import MIB
from coord.text.sizes import human_bytes
from coord.transport.tls.context import Tls

_PAGE_BYTES_MAX: Final = 16 * MIB
_SAMPLE: Final = re.compile(r'^(?:coord|etcd)_(\w+)(?:\{\w+="([^"]*)"\})? (\S+)$', re.MULTILINE)
_CELLS: Final[Mapping[str, Callable[[float], str]]] = {
    "mvcc_db_total_size_in_bytes": lambda value: human_bytes(int(value)),
    "server_is_leader": lambda value: go_bool(bool(value)),
    "server_is_learner": lambda value: go_bool(bool(value)),
    "server_raft_term": "{:.0f}".format,
    "server_proposals_committed_total": "{:.0f}".format,
    "server_proposals_applied_total": "{:.0f}".format,
}
"""The metrics that fill the columns `db size` to `raft applied index` of `coord endpoint status`, each with the
function that formats its value."""


@frozen
class PublicStatus:
    """The health of a node, and its row in `coord endpoint status`."""

    health: Health
    row: Row


def public_status(settings: Settings, endpoint: str) -> PublicStatus | None:
    """Build a node's status from its `/health` and `/metrics` pages.

    Returns None if the pages cannot be fetched, for example behind a proxy that passes only WebSockets.
    """
    started = time.monotonic()
    try:
        page = json.loads(get_page(settings, endpoint, "/health")[1])
        took_s = time.monotonic() - started
        samples = _SAMPLE.findall(get_page(settings, endpoint, "/metrics")[1])
        values = {name: float(value) for name, _, value in samples}
        labels = {name: label for name, label, _ in samples}
        errors = [] if page["health"] == "true" else [str(page["reason"])]
        if values.get("server_split_brain"):
            errors.append(f"{Kind.SPLIT_BRAIN}: log in to see which clusters they are")
        alarms = {label for name, label, value in samples if name == "server_alarms" and float(value)}
        error = ", ".join([*errors, *(f"alarm:{alarm}" for alarm in sorted(alarms))])
        cells = [shown(values[name]) for name, shown in _CELLS.items()]
        row = (endpoint, labels["server_id"], labels["server_version"], *cells, error)
    except OSError, HTTPException, ValueError, KeyError, TypeError:
        return None
    return PublicStatus(Health(endpoint, not error, took_s, error), row)


def get_page(settings: Settings, endpoint: str, path: str) -> tuple[int, str]:
    """Send an HTTP GET for `path` to a node, and return the status code and the body.

    Raises `OSError`, `HTTPException`, `ValueError`.
    """
    where = parse_endpoint(endpoint)
    timeout_s = settings.command_timeout_s
    with closing(HTTPConnection(where.host, where.port)) as connection:
        connection.sock = socket.create_connection(where.address or (where.host, where.port), timeout_s)
        if where.is_tls or settings.tls is not None:
            context = (settings.tls or Tls()).context()
            connection.sock = context.wrap_socket(connection.sock, server_hostname=where.host)
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read(_PAGE_BYTES_MAX).decode()
