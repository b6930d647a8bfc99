"""The `curl` calls from etcd's guide to its JSON gateway: coord gives the same answers as the installed etcd."""

from __future__ import annotations

import json
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from tests.integration.processes import ProcessCluster

from .etcd import EtcdCluster
from .tools import Fault, run, started

CALLS = (
    ("kv/put", '{"key": "Zm9v", "value": "YmFy"}'),
    ("kv/range", '{"key": "Zm9v"}'),
    ("kv/range", '{"key": "Zm9v", "range_end": "Zm9w"}'),
    (
        "kv/txn",
        '{"compare": [{"target": "CREATE", "key": "Zm9v", "createRevision": "2"}],'
        ' "success": [{"requestPut": {"key": "Zm9v", "value": "YmFy"}}]}',
    ),
    (
        "kv/txn",
        '{"compare": [{"version": "4", "result": "EQUAL", "target": "VERSION", "key": "Zm9v"}],'
        ' "success": [{"requestRange": {"key": "Zm9v"}}]}',
    ),
    ("kv/deleterange", '{"key": "Zm9v", "prev_kv": true}'),
    ("kv/range", "{}"),
    ("lease/grant", '{"ID": "7", "TTL": "60"}'),
    ("lease/keepalive", '{"ID": "7"}'),
    ("lease/revoke", '{"ID": "7"}'),
    ("lease/revoke", '{"ID": "7"}'),
    ("auth/authenticate", '{"name": "root", "password": "pass"}'),
)
OWN = frozenset(("cluster_id", "member_id", "raft_term"))
"""Fields whose values differ between any two clusters."""


def said(text: str) -> Any:
    """Parse a line of output, without the fields that differ between clusters."""
    try:
        return json.loads(text, object_hook=lambda found: {k: v for k, v in found.items() if k not in OWN})
    except ValueError:
        return text.strip()


def ask(endpoint: str) -> list[Any]:
    """Make each call, then check that a watch sees a put."""
    url = f"http://{endpoint}/v3"
    output = [said(run("curl", "--silent", f"{url}/{path}", "--data", body)) for path, body in CALLS]
    watch = ("curl", "--silent", "--no-buffer", f"{url}/watch", "--data", '{"create_request": {"key": "Zm9v"}}')
    with started(*watch, stdout=subprocess.PIPE) as watching:
        assert watching.stdout is not None
        output.append(said(watching.stdout.readline()))
        run("curl", "--silent", f"{url}/kv/put", "--data", '{"key": "Zm9v", "value": "YmFy"}')
        output.append(said(watching.stdout.readline()))
    return output


def check(cluster: ProcessCluster) -> None:
    with tempfile.TemporaryDirectory() as directory:
        etcd = EtcdCluster(Path(directory))
        try:
            etcd.start()
            on_etcd = ask(etcd.endpoints.partition(",")[0])
        finally:
            etcd.cleanup()
    on_coord = ask(cluster.endpoints.partition(",")[0])
    names = [f"{path} {body}" for path, body in CALLS] + ["a watch begins", "a watch sees a put"]
    wrong = [
        f"{name}\n  on etcd  {one}\n  on coord {other}"
        for name, one, other in zip(names, on_etcd, on_coord, strict=True)
        if one != other
    ]
    if wrong:
        raise Fault("\n".join(wrong))
