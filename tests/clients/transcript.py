"""The output of `etcdctl` without IDs, sizes and times, so that two clusters can be compared."""

from __future__ import annotations

import os
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from attrs import define, field, frozen

from tests.integration.processes import ProcessCluster

from .tools import TIMEOUT_S, Fault, started

BLURS = (
    (r'(?m)^(\{"level"|\d{4}[-/]\d\d[-/]\d\d[T ]).*\n', ""),  # lines of a log
    (r"\b[0-9a-f]{14,16}\b", "ID"),
    (r'("?(?:cluster_?id|member_?id|id|leader|lease|from|to)"? ?: ?)\d{5,}', r"\1ID"),
    (r'("?(?:raft_?term|raft_?index|raft_?applied_?index|db_?size\w*|size)"? ?: ?)\d+', r"\1N"),
    (r'("?hash"? ?: ?)\d+', r"\1HASH"),
    (r"\b\d+(\.\d+)? ?[kMG]?B\b", "SIZE"),
    (r"\b\d+(\.\d+)?(ns|µs|ms|s)\b(?!\))", "TIME"),
    (r"(?<![\d.])\d+\.\d+\.\d+(?![\d.])(-\w+)?", "VERSION"),
)


@frozen
class Entry:
    """The output and status of one command. `why_other` is the reason why coord may differ from etcd."""

    command: str
    printed: str
    complained: str
    status: int
    why_other: str


@define(eq=False)
class Transcript:
    """Runs `etcdctl` on a cluster, and records the output."""

    program: str
    cluster: ProcessCluster
    entries: list[Entry] = field(factory=list)

    def __call__(
        self, words: str, stdin: str = "", *, lines: int = 0, why_other: str = "", is_kept: bool = True, at: str = ""
    ) -> str:
        """Run a command until it ends or has printed `lines` lines, and return its output.

        It gets the endpoints of all nodes, or only that of the node `at`.
        """
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with self._started(words, at, **pipes) as process:
            try:
                printed, complained = _talk(process, stdin, lines)
            except subprocess.TimeoutExpired:
                raise Fault(f"etcdctl {words}: did not end within {TIMEOUT_S} s") from None
        status = 0 if lines else process.returncode
        if is_kept:
            self.entries.append(Entry(words, self._blur(printed), self._blur(complained), status, why_other))
        return printed

    def complaint(self, words: str, *, at: str = "") -> str:
        """Run a command that is not part of the comparison, and return its errors."""
        self(words, at=at)
        return self.entries.pop().complained

    @contextmanager
    def meanwhile(self, words: str) -> Iterator[None]:
        """Run a command that does not end by itself, during the block."""
        with self._started(words, "", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
            yield

    def _started(self, words: str, at: str, **pipes: int) -> AbstractContextManager[subprocess.Popen[str]]:
        endpoints = self.cluster[at].endpoint if at else self.cluster.endpoints
        command = [
            self.program,
            f"--endpoints={endpoints}",
            "--command-timeout=60s",
            *self._credentials,
            *words.split(),
        ]
        return started(*command, env={**os.environ, "ETCDCTL_API": "3"}, **pipes)

    @property
    def _credentials(self) -> tuple[str, ...]:
        if not self.cluster.credentials:
            return ()
        ca, certificate, key, user, password = self.cluster.credentials
        return f"--cacert={ca}", f"--cert={certificate}", f"--key={key}", f"--user={user}:{password}"

    def _blur(self, text: str) -> str:
        text = text.replace(str(self.cluster.directory), "DIRECTORY")
        for node in self.cluster.nodes.values():
            text = text.replace(node.endpoint, f"{node.name}:client").replace(node.peer_url, f"{node.name}:peer")
        for pattern, name in BLURS:
            text = re.sub(pattern, name, text, flags=re.IGNORECASE if "?" in pattern else 0)
        return text


def _talk(process: subprocess.Popen[str], stdin: str, lines: int) -> tuple[str, str]:
    if not lines:
        return process.communicate(stdin, timeout=TIMEOUT_S)
    assert process.stdin is not None
    assert process.stdout is not None
    limit = threading.Timer(TIMEOUT_S, process.kill)
    limit.start()
    process.stdin.write(stdin)
    process.stdin.flush()
    printed = "".join(process.stdout.readline() for _ in range(lines))
    process.terminate()  # background jobs of a script ignore SIGINT
    process.wait()
    limit.cancel()
    return printed, ""
