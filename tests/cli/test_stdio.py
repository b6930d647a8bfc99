"""Commands whose standard files are closed, full, blocked or unread: no traceback, no hang, the right exit status."""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.launcher import free_port
from tests.cli import runners

pytestmark = pytest.mark.slow

WAIT_S = 60.0
COORD = f"{sys.executable} -m coord"
BAD_INPUT = "Error: cannot read standard input: bad file descriptor\n"
FULL = "Error: cannot write the result to standard output: no space left on device\n"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[runners.Server]:
    with runners.node(tmp_path_factory.mktemp("node") / "n") as server:
        run(server, "coord put k v")
        yield server


def run(node: runners.Server, line: str, **streams: int) -> tuple[int, str, str]:
    """Run a line of bash in which `coord` is available."""
    environ = runners.clean_environ(PYTHONPATH=str(runners.SOURCE), COORD_ENDPOINTS=node.endpoint)
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams}
    script = f'set -o pipefail; coord() {{ {COORD} "$@"; }}; {line}'
    done = subprocess.run(["bash", "-c", script], env=environ, text=True, timeout=WAIT_S, check=False, **streams)
    return done.returncode, done.stdout or "", done.stderr or ""


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("coord put k v >&-", (0, "", "")),
        ("coord get k >&-", (0, "", "")),
        ("coord get k 2>&-", (0, "k\nv\n", "")),
        ("coord put k v <&- >&- 2>&-", (0, "", "")),
        ("coord get", (128, "", None)),
        ("coord get 2>&-", (128, "", "")),
        ("coord get 2>/dev/full", (128, "", "")),
        ("coord endpoint health 2>/dev/full", (0, "", "")),
        # If the value cannot be read, the command must fail, and not put an empty value.
        ("coord put k <&-", (3, "", BAD_INPUT)),
        ("coord txn <&-", (3, "", BAD_INPUT)),
        ("coord watch -i <&-", (3, "", BAD_INPUT)),
        ("coord get k >/dev/full", (1, "", FULL)),
        ("PYTHONUNBUFFERED=1 coord get k >/dev/full", (1, "", FULL)),
        ("coord --help >/dev/full", (1, "", FULL)),
        ("coord get k >/dev/full 2>/dev/full", (1, "", "")),
        ("coord lock a >/dev/full", (1, "", FULL)),
        ("coord lock a -- sh -c 'echo out; echo err >&2; exit 3' <&- >&- 2>&-", (3, "", "")),
        ("coord completion bash | true", (141, "", "")),
        ("coord elect -l nobody | true", (141, "", "")),
        ("coord watch nothing | true", (141, "", "")),
        ("coord discover nothing --watch | true", (141, "", "")),
    ],
)
def test_a_broken_standard_stream_gives_the_right_exit_status_and_no_traceback(
    node: runners.Server, line: str, expected: tuple[int, str, str | None]
) -> None:
    status, output, errors = run(node, line)
    assert (status, output) == expected[:2]
    assert "Traceback" not in errors
    if expected[2] is not None:
        assert errors == expected[2]


def test_an_unread_stderr_does_not_block_a_command(node: runners.Server) -> None:
    reader, writer = os.pipe()
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
    os.write(writer, bytes(4096))
    assert run(node, "coord get", stderr=writer)[0] == 128
    os.close(reader)
    os.close(writer)


def test_a_shared_pipe_that_does_not_block_loses_nothing(node: runners.Server, tmp_path: Path) -> None:
    """Another user of the pipe may have made it non-blocking, as Node.js does. A slow reader is no error."""
    (tmp_path / "value").write_bytes(b"x" * 1_000_000)
    run(node, f"coord put large <{tmp_path}/value")
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with subprocess.Popen(["sh", "-c", "sleep 0.5; wc -c"], stdin=reader, stdout=subprocess.PIPE) as slow:
        os.close(reader)
        status, _, errors = run(node, "coord get large --print-value-only", stdout=writer)
        os.close(writer)
        assert slow.communicate(timeout=WAIT_S)[0].strip() == b"1000001"
    assert (status, errors) == (0, "")


def test_no_file_of_a_node_gets_the_descriptor_of_a_closed_stream(tmp_path: Path) -> None:
    """Otherwise, output of a library or of Python itself would be written into the log or the store."""
    environ = runners.clean_environ(PYTHONPATH=str(runners.SOURCE))
    urls = [f"--listen-{who}-urls=http://127.0.0.1:{free_port()}" for who in ("client", "peer")]
    script = f'exec {COORD} serve --data-dir={tmp_path}/n "$@" <&- >&- 2>&-'
    with subprocess.Popen(["sh", "-c", script, "sh", *urls], env=environ) as process:
        try:
            store = tmp_path / "n" / "lock"
            while not store.exists():
                assert process.poll() is None
                time.sleep(0.02)
            files = [Path(f"/proc/{process.pid}/fd/{number}").readlink() for number in range(3)]
            assert files == [Path(os.devnull)] * 3
        finally:
            process.kill()


@pytest.mark.nightly
def test_dev_stops_its_nodes_when_its_output_is_closed(tmp_path: Path, node: runners.Server) -> None:
    port = free_port() % 10_000 + 20_000
    line = f"cd {tmp_path} && coord dev --nodes=1 --port={port} | head -1"
    status, output, errors = run(node, line)
    assert (status, errors) == (0, "")
    assert " n1  starts " in output
