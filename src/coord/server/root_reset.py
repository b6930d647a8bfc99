"""Gives the user `root` a new password, for whoever may write to the data directory.

`coord auth reset-root` leaves a hash there. The node brings it into the log, and removes the file.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from coord.errors import ApiError
from coord.etcd.requester import Requester
from coord.mvcc.auth.store import ROOT, SYSTEM
from coord.node.ports import NodePort
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.protocol.ops import Op
from coord.protocol.passwords import RESET_FILE

_CHARACTERS_MAX: Final = 1_000
_LOOK_S: Final = 1.0
_ANSWER_S: Final = 10.0


class _Nowhere:
    """Nothing is sent to anybody."""

    def flush(self) -> None:
        """See `Outlet`."""

    def is_slow(self) -> bool:
        """See `Outlet`."""
        return False


async def watch_for_reset(data_dir: str, node: NodePort, metrics: Metrics, log: Log) -> None:
    """Look for the file again and again."""
    path = Path(data_dir, RESET_FILE)
    while True:
        await trio.sleep(_LOOK_S)
        if hashed := _read(path):
            why = await _set_password(hashed, node, metrics)
            log("node.root.reset", reason=why)
            if not why:
                _remove(path)


def _read(path: Path) -> str:
    try:
        with path.open(encoding="utf-8") as file:
            return file.read(_CHARACTERS_MAX).strip()
    except (OSError, ValueError):
        return ""


def _remove(path: Path) -> None:
    path.unlink(missing_ok=True)


async def _set_password(hashed: str, node: NodePort, metrics: Metrics) -> str:
    """Let root in with this hash, whatever was before. Return why that failed, or an empty string."""
    refusals: dict[Op, str] = {}
    is_done = trio.Event()

    def take(op: Op, revision: int, result: Any, error: ApiError | None) -> None:
        refusals[op] = "" if error is None else error.text
        if op is Op.USER_GRANT:
            is_done.set()

    requester = Requester(node, metrics, _Nowhere(), login=SYSTEM)
    # The first one fails if there is a root, which is the usual case.
    for op, second in ((Op.USER_ADD, hashed), (Op.USER_PASSWORD, hashed), (Op.USER_GRANT, ROOT)):
        requester.request(int(op), [ROOT, second], partial(take, op))
    requester.send_writes()
    with trio.move_on_after(_ANSWER_S):
        await is_done.wait()
    requester.end()
    return refusals.get(Op.USER_PASSWORD, "the cluster does not answer")
