"""Runs a node inside the setup command's own process, so that the node stops however the command ends."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable

from coord.command_base.errors import CommandError

_STOPPED = "the node stopped before its setup was finished"


def run_beside(node: Callable[[], None], steps: Callable[[], None], *, keeps_running: bool) -> None:
    """Run `node` in this thread and `steps` in another.

    The node is stopped if the steps fail. It is also stopped when they succeed, unless `keeps_running` is set.
    """
    outcomes: list[Exception | None] = []

    def work() -> None:
        try:
            steps()
        except Exception as error:
            outcomes.append(error)
        else:
            outcomes.append(None)
        if outcomes[0] is not None or not keeps_running:
            os.kill(os.getpid(), signal.SIGTERM)

    def end_early(number: int, frame: object) -> None:
        """Handle a SIGTERM that arrives before the node has installed its own handler: print the reason and exit."""
        os.write(2, f"Error: {next(filter(None, outcomes), _STOPPED)}\n".encode(errors="replace"))
        os._exit(1)

    before = signal.signal(signal.SIGTERM, end_early)
    threading.Thread(target=work, name="setup", daemon=True).start()
    try:
        node()
    except SystemExit:
        # The node exits this way if it is stopped while still waiting for its cluster. The outcome of the setup steps
        # is reported below.
        pass
    finally:
        signal.signal(signal.SIGTERM, before)
    if not outcomes:
        raise CommandError(_STOPPED, hint="run the same command again to finish the setup")
    if outcomes[0] is not None:
        raise outcomes[0]
