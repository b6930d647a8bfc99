"""Notifies systemd of the service's state, by the sd_notify protocol."""

from __future__ import annotations

import os
import socket
from collections.abc import MutableMapping
from typing import Final

from coord.text.redaction import redact

_TRY_S_MAX: Final = 300
"""The timeout extension that a waiting node requests from systemd before each attempt to start. One attempt takes a few
election timeouts, which can be longer than `WatchdogSec`."""
_STATUS_CHARACTERS_MAX: Final = 1000
"""Status texts are truncated to this length, because systemd drops a message of more than 4096 bytes."""


class Notifier:
    """Notifies systemd, if it started this process; otherwise every call does nothing.

    Nothing here waits or raises: a service manager that does not listen must not stop a node.
    """

    def __init__(self, address: str = "", watchdog_us: int = 0, *, is_service: bool = False) -> None:
        self.is_service = is_service or bool(address)
        """True if this is the main process of a systemd unit, whatever the unit's `Type=` is."""
        self.is_ready_while_waiting = True
        self.watchdog_interval_s: float | None = watchdog_us / 2_000_000 if watchdog_us else None
        """How often `watchdog` must be called, which is half of systemd's watchdog timeout. None if the watchdog is
        off."""
        self._socket: socket.socket | None = None
        if address:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self._socket.setblocking(False)
            # systemd writes the address of an abstract socket with a leading "@", but the socket API expects a leading
            # NUL.
            self._address = "\0" + address[1:] if address.startswith("@") else address

    @staticmethod
    def from_environ(environ: MutableMapping[str, str]) -> Notifier:
        """Return the notifier that the environment describes. Remove its variables, so that no child uses them."""
        address = environ.pop("NOTIFY_SOCKET", "")
        watchdog_us = environ.pop("WATCHDOG_USEC", "")
        watched = environ.pop("WATCHDOG_PID", "")
        if watched and watched != str(os.getpid()):
            watchdog_us = ""
        if not address.startswith(("/", "@")):
            address = ""
        # A terminal or a CI runner can be a systemd unit too, and all its children inherit `INVOCATION_ID` and
        # `SYSTEMD_EXEC_PID`. So also check that the latter is this process's own pid.
        own = str(os.getpid())
        is_service = "INVOCATION_ID" in environ and environ.get("SYSTEMD_EXEC_PID", own) == own
        return Notifier(address, int(watchdog_us) if watchdog_us.isdigit() else 0, is_service=is_service)

    def ready(self, status: str) -> None:
        """Report that clients are served: the log is replayed and the ports are open."""
        self._send(f"READY=1\nSTATUS={_line(status)}")

    def waiting(self, why: str) -> None:
        """Tell systemd that the node cannot serve until an operator or another node acts. Call this before each retry.

        If `is_ready_while_waiting` is set, the service is reported as started. Otherwise a script that starts the hosts
        one after another would block on the first host, and never start the second.
        """
        (self.ready if self.is_ready_while_waiting else self.status)(f"waiting: {why}")
        self.watchdog()
        self.extend_timeout(_TRY_S_MAX)

    def status(self, text: str) -> None:
        """Set the status line of `systemctl status`."""
        self._send(f"STATUS={_line(text)}")

    def watchdog(self) -> None:
        """Feed the watchdog."""
        self._send("WATCHDOG=1")

    def extend_timeout(self, seconds: float) -> None:
        """Ask systemd to extend the current start, stop or watchdog timeout to `seconds` from now."""
        self._send(f"EXTEND_TIMEOUT_USEC={int(seconds * 1_000_000)}")

    def stopping(self, status: str) -> None:
        """Report the start of a graceful shutdown."""
        self._send(f"STOPPING=1\nSTATUS={_line(status)}")

    def close(self) -> None:
        """Close the socket."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _send(self, message: str) -> None:
        if self._socket is None:
            return
        try:
            self._socket.sendto(message.encode(errors="replace"), self._address)
        except OSError:
            return


def _line(text: str) -> str:
    return " ".join(redact(text).split())[:_STATUS_CHARACTERS_MAX]
