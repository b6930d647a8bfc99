"""h2spec checks the client port against the RFCs of HTTP/2 and HPACK, with TLS and without."""

from __future__ import annotations

import re
import subprocess
import tempfile
from pathlib import Path

from tests.integration.certificates import Files
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

from .tools import TIMEOUT_S, Fault, build_go

FAIL_WITHOUT_TLS = {"Sends invalid connection preface"}
"""`docs/reference/conformance.md` has the reason."""
CASES = 146


def failures(program: Path, endpoint: str, *flags: str) -> tuple[set[str], str]:
    """Return the titles of the cases that fail, and the report about them."""
    host, _, port = endpoint.rpartition(":")
    command = (program, "--strict", "--timeout=10", f"--host={host}", f"--port={port}", "--path=/version", *flags)
    printed = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False).stdout
    if not re.search(rf"^{CASES} tests, \d+ passed, 0 skipped", printed, re.MULTILINE):
        raise Fault(f"h2spec has not run all its cases:\n{printed[-2000:]}")
    report = printed.partition("\nFailures:")[2]
    return set(re.findall(r"× \d+: (.+)", report)), report


def check(cluster: ProcessCluster) -> None:
    place = build_go("h2spec", "tool", "h2spec/")
    found, report = failures(place / "h2spec", cluster["n1"].endpoint)
    if found != FAIL_WITHOUT_TLS:
        raise Fault(f"without TLS:{report}")
    # h2spec cannot show a certificate, which the secured cluster wants.
    with tempfile.TemporaryDirectory() as directory:
        certificate, key = Files(Path(directory)).issue("node", "127.0.0.1")
        node = NodeProcess(Path(directory), flags=(f"--cert-file={certificate}", f"--key-file={key}"))
        try:
            node.start()
            found, report = failures(place / "h2spec", node.endpoint, "--tls", "--insecure")
        finally:
            node.cleanup()
    if found:
        raise Fault(f"with TLS:{report}")
