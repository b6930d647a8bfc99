"""TLS and users for a comparison. They are on in every process that inherits the variables below."""

from __future__ import annotations

import json
import os
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import coord

CA = "BENCH_CA"
CERTIFICATE = "BENCH_CERTIFICATE"
KEY = "BENCH_KEY"
USER = "BENCH_USER"
PASSWORD = "BENCH_PASSWORD"


@contextmanager
def with_tls(directory: Path) -> Iterator[None]:
    """Use TLS for all that is started or asked during the block. The first call makes certificates in `directory`."""
    if not (directory / "local.crt").exists():
        # The command is the same in each release, whereas the modules of an earlier side may have other names.
        command = sys.executable, "-m", "coord", "cert", "cluster", "local=127.0.0.1,local=localhost"
        subprocess.run([*command, f"--dir={directory}"], check=True, capture_output=True)
    files = {CA: "ca.crt", CERTIFICATE: "local.crt", KEY: "local.key"}
    os.environ |= {name: str(directory / file) for name, file in files.items()}
    try:
        yield
    finally:
        for name in (CA, CERTIFICATE, KEY):
            del os.environ[name]


@contextmanager
def with_users(*endpoints: str) -> Iterator[None]:
    """Enable authentication in these clusters of coord or etcd. In the block, loads log in as an ordinary user."""
    all_keys = {"permType": "READWRITE", "key": "AA==", "range_end": "AA=="}
    calls: list[tuple[str, dict[str, Any]]] = []
    for name in ("root", "app"):
        calls += [("user/add", {"name": name, "password": "secret"}), ("role/add", {"name": name})]
        calls += [("user/grant", {"user": name, "role": name})]
    for endpoint in endpoints:
        for path, body in (*calls, ("role/grant", {"name": "app", "perm": all_keys}), ("enable", {})):
            url = f"{scheme()}://{endpoint}/v3/auth/{path}"
            headers = {"Content-Type": "application/json"}
            request = urllib.request.Request(url, json.dumps(body).encode(), headers)
            urllib.request.urlopen(request, timeout=30, context=for_pages()).close()
    os.environ |= {USER: "app", PASSWORD: "secret"}
    try:
        yield
    finally:
        del os.environ[USER], os.environ[PASSWORD]


def scheme() -> str:
    """Return how URLs of nodes begin."""
    return "https" if CA in os.environ else "http"


def node_flags() -> list[str]:
    """Return the flags that coord's and etcd's nodes need."""
    if CA not in os.environ:
        return []
    certificate = os.environ[CERTIFICATE]
    key = os.environ[KEY]
    ca = os.environ[CA]
    return [
        f"--cert-file={certificate}", f"--key-file={key}", f"--peer-cert-file={certificate}", f"--peer-key-file={key}",
        f"--peer-trusted-ca-file={ca}", "--peer-client-cert-auth=true",
    ]  # fmt: skip


def for_pages() -> ssl.SSLContext | None:
    """Return what is needed to read the pages of nodes."""
    return ssl.create_default_context(cafile=os.environ[CA]) if CA in os.environ else None


def for_clients() -> dict[str, Any]:
    """Return what coord's client needs."""
    access: dict[str, Any] = {"tls": coord.Tls(ca_file=os.environ[CA])} if CA in os.environ else {}
    return access | ({"user": os.environ[USER], "password": os.environ[PASSWORD]} if USER in os.environ else {})
