"""Resets the password of the user `root`, for anybody who has write access to the data directory.

`coord auth reset-root` leaves a file with the new password's hash there. The node commits the change through Raft, and
removes the file.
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
from coord.protocol.access.passwords import RESET_FILE
from coord.protocol.ops import Op
from coord.server.own_requests import NoConnection

_CHARACTERS_MAX: Final = 1_000
_POLL_S: Final = 1.0
"""How often the node checks for the reset file. The interval is short, because an operator is waiting for the
result."""
_TIMEOUT_S: Final = 10.0
"""How long to wait for the password change, which is twice the default request timeout. The write may still be applied
after the wait has timed out."""


async def poll_reset_file(data_dir: str, worker: Worker, node: NodePort, metrics: Metrics, log: Log) -> None:
    """Poll for the file that `coord auth reset-root` leaves, and apply the new password, until cancelled."""
    path = Path(data_dir, RESET_FILE)
    why = ""
    while True:
        await trio.sleep(_POLL_S)
        if hashed := await run_on_worker(worker, partial(_read, path)):
            why_before, why = why, await _set_password(hashed, node, metrics)
            # Suppress repeated failures here, instead of using the log's mechanism for repeated events, which would
            # also hide a second successful reset.
            if not why or why != why_before:
                log("node.root.reset", reason=why)
            if not why:
                await run_on_worker(worker, partial(path.unlink, missing_ok=True))


def _read(path: Path) -> str:
    try:
        with path.open(encoding="utf-8") as file:
            return file.read(_CHARACTERS_MAX).strip()
    except OSError, ValueError:
        return ""


async def _set_password(hashed: str, node: NodePort, metrics: Metrics) -> str:
    """Set root's password hash, creating the user and granting it the root role if necessary.

    Return why that failed, or an empty string on success.
    """
    refusals: dict[Op, str] = {}
    is_done = trio.Event()

    def on_reply(op: Op, revision: int, result: Any, error: ApiError | None) -> None:
        refusals[op] = "" if error is None else error.text
        if op is Op.USER_GRANT:
            is_done.set()

    requester = Requester(node, metrics, NoConnection(), login=SYSTEM)
    # `USER_ADD` fails if the user root already exists. That is the usual case, and the error is ignored.
    for op, second in ((Op.USER_ADD, hashed), (Op.USER_PASSWORD, hashed), (Op.USER_GRANT, ROOT)):
        requester.request(int(op), [ROOT, second], partial(on_reply, op))
    requester.send_writes()
    with trio.move_on_after(_TIMEOUT_S):
        await is_done.wait()
    requester.end()
    return refusals.get(
        Op.USER_PASSWORD,
        "the cluster did not respond to the password change in time; the change may still take effect, and this node "
        "keeps trying, so there is no need to repeat the command",
    )
