"""Decides which answers prove that the cluster has gone back to an earlier state (S57). Pure.

1. The client sees revision 274.
2. The disks of all members return from snapshots. The cluster keeps its id, and is at revision 66.
3. The client connects again, and notes on the connection what it has seen so far.
4. A request on that connection is answered with revision 66. A stale member or a recorded answer could say that too.
5. A fresh linearizable answer cannot, so that is the proof.
"""

from __future__ import annotations

from typing import Any, Final

from coord.client.core.calls import NEVER, Call
from coord.client.core.key_reads import KEY_READS, is_serializable
from coord.client.core.retry import ATTEMPT_TIMEOUT_S_MAX
from coord.limits import REQUEST_TIMEOUT_MS_DEFAULT
from coord.protocol.ops import Method

GONE_BACK: Final = "the cluster has gone back to an earlier state"
WARNING: Final = (
    f"{GONE_BACK}, for example because its disks were restored from snapshots: this client has seen revision %d, and "
    "%s is now at revision %d. Writes have been lost, and fencing tokens will be reused. Report this to the cluster's "
    "operator"
)
_MEMBER_LIST: Final = int(Method.MEMBER_LIST)


def is_fresh_and_linearizable(call: Call) -> bool:
    """Return whether the answer to this call must reflect everything that was committed before the call was sent."""
    if call.is_write:
        # S20: a write's answer is current only if the write was sent once. A retry may get the stored answer of the
        # first attempt, with an old revision.
        return call.sends == 1
    # Apart from writes, only linearizable key reads and member lists are sure to report the current revision. Lease
    # keep-alives are not: a leader renews leases even while it cannot apply entries, so their revision may be stale
    # (S54).
    if call.code in KEY_READS:
        return not is_serializable(call)
    return call.code == _MEMBER_LIST and any(call.arguments)


def linearizable_check(call_id: int) -> Call:
    """Return an internal call whose only purpose is to get a linearizable answer with the current revision.

    It lists the members, which every user may do. It has no deadline, so it outlasts any outage.
    """
    arguments: list[Any] = [True]
    call = Call(
        call_id,
        is_write=False,
        code=_MEMBER_LIST,
        arguments=arguments,
        timeout_ms=REQUEST_TIMEOUT_MS_DEFAULT,
        deadline=NEVER,
        waiter=None,
    )
    call.attempt_timeout_s = ATTEMPT_TIMEOUT_S_MAX
    return call
