"""Gives the user `root` a new password, on request of anybody with write access to the data directory.

`coord auth reset-root` leaves a hash there. The node writes it to the log, and removes the file.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from coord.errors import ApiError
from coord.etcd.requester import Requester
from coord.mvcc.auth.store import ROOT, SYSTEM
from coord.node.core.ports import NodePort, Worker
from coord.node.storage.worker import run_on_worker
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.protocol.ops import Op
from coord.protocol.passwords import RESET_FILE
from coord.server.own_requests import NoConnection

_CHARACTERS_MAX: Final = 1_000
_POLL_S: Final = 1.0
"""An operator waits for the file to be noticed."""
_TIMEOUT_S: Final = 10.0
"""Twice a request's default. It ends only the wait, and not the write."""


async def poll_reset_file(data_dir: str, worker: Worker, node: NodePort, metrics: Metrics, log: Log) -> None:
    """Poll for the file until cancelled."""
    path = Path(data_dir, RESET_FILE)
    why = ""
    while True:
        await trio.sleep(_POLL_S)
        if hashed := await run_on_worker(worker, partial(_read, path)):
            why_before, why = why, await _set_password(hashed, node, metrics)
            # No condition of the log: that would hide a second reset.
            if not why or why != why_before:
                log("node.root.reset", reason=why)
            if not why:
                await run_on_worker(worker, partial(path.unlink, missing_ok=True))


def _read(path: Path) -> str:
    try:
        with path.open(encoding="utf-8") as file:
            return file.read(_CHARACTERS_MAX).strip()
    except (OSError, ValueError):
        return ""


async def _set_password(hashed: str, node: NodePort, metrics: Metrics) -> str:
    """Let root in with this hash, whatever was before. Return why that failed, or an empty string."""
    refusals: dict[Op, str] = {}
    is_done = trio.Event()

    def on_reply(op: Op, revision: int, result: Any, error: ApiError | None) -> None:
        refusals[op] = "" if error is None else error.text
        if op is Op.USER_GRANT:
            is_done.set()

    requester = Requester(node, metrics, NoConnection(), login=SYSTEM)
    # The first one fails if there is a root, which is the usual case.
    for op, second in ((Op.USER_ADD, hashed), (Op.USER_PASSWORD, hashed), (Op.USER_GRANT, ROOT)):
        requester.request(int(op), [ROOT, second], partial(on_reply, op))
    requester.send_writes()
    with trio.move_on_after(_TIMEOUT_S):
        await is_done.wait()
    requester.end()
    return refusals.get(Op.USER_PASSWORD, "the cluster does not answer")
