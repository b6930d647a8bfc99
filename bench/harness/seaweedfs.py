"""Runs SeaweedFS on loopback as a server of S3's protocol, for tests and benchmarks.

Tests import this module as `bench.harness.seaweedfs`, where it could not import `launcher`. So callers pass
`free_port`.
"""

from __future__ import annotations

import json
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from obstore.exceptions import BaseError
from obstore.store import S3Store

START_TIMEOUT_S = 180.0
BUCKET = "vault"
SECRET = "s3cr3t-of-the-bucket"
USERS = {"admin": ["Admin", "Read", "Write", "List"], "reader": ["Read", "List"], "writer": ["Read", "Write"]}
_SIGNERS = [
    {"name": user, "credentials": [{"accessKey": f"key-of-{user}", "secretKey": SECRET}], "actions": actions}
    for user, actions in USERS.items()
]
IDENTITIES = json.dumps({"identities": [*_SIGNERS, {"name": "anonymous", "actions": ["Read", "List"]}]})
"""The text of `s3.json`. Tests that cannot sign a request look at the bucket anonymously."""
SERVER_FLAGS = (
    *("-s3", "-dir=.", "-s3.config=s3.json", "-s3.port.iceberg=0", "-master.telemetry=false"),
    *("-volume.max=100", "-volume.minFreeSpace=0"),
    *("-master.volumeSizeLimitMB=1024", "-master.raftHashicorp", "-master.raftBootstrap"),
    *("-filer.localSocket=filer.socket", "-s3.localSocket=s3.socket"),
)


def variables(port: int, user: str = "admin") -> dict[str, str]:
    """Return an endpoint and credentials. Without these, the library would ask a cloud's metadata address."""
    return {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": f"key-of-{user}",
        "AWS_SECRET_ACCESS_KEY": SECRET,
    }


def store_at(port: int) -> S3Store:
    """Return the bucket, for a look behind coord's back."""
    return S3Store(
        BUCKET,
        endpoint=f"http://127.0.0.1:{port}",
        access_key_id="key-of-admin",
        secret_access_key=SECRET,
        client_options={"allow_http": True},
        retry_config={"max_retries": 0},
    )


@contextmanager
def running(weed: str, directory: Path, free_port: Callable[[], int]) -> Iterator[int]:
    """Run a server with one empty bucket, and yield its port."""
    (directory / "s3.json").write_text(IDENTITIES)
    ports = {
        f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
    }
    command = [
        *(weed, "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", *SERVER_FLAGS),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]

    def takes_objects() -> bool:
        assert server.poll() is None, (directory / "log").read_text()
        with suppress(OSError):
            folder = f"http://127.0.0.1:{ports['filer.port']}/buckets/{BUCKET}/"
            try:
                urllib.request.urlopen(urllib.request.Request(folder, method="POST"), timeout=10).close()
            except urllib.error.HTTPError as refusal:
                refusal.close()  # an earlier round has made the folder
        with suppress(OSError, BaseError):
            store = store_at(ports["s3.port"])
            # Only the first write is quick. The second waits for more volumes, which come when the server is 15 s old.
            for _ in range(2):
                store.put("probe", bytes(100_000))
            store.delete("probe")
            return True
        return False

    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as server,
    ):
        try:
            deadline = time.monotonic() + START_TIMEOUT_S
            while not takes_objects():
                assert time.monotonic() < deadline, f"the object storage is not ready after {START_TIMEOUT_S:g} s"
                time.sleep(0.2)
            yield ports["s3.port"]
        finally:
            server.kill()
            # No flag moves these.
            for name, port in ports.items():
                Path(f"/tmp/seaweedfs-{name.partition('.')[0]}-grpc-{port}.sock").unlink(missing_ok=True)
