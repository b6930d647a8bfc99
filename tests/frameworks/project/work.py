"""What the page calls "your own code". Each function notes its begin and its end in a file of `notes/`."""

import asyncio
import os
import time
from contextlib import contextmanager
from pathlib import Path

WORK_S = 0.03
GATED_INVOICE = 9
"""The first call for this invoice waits at the gate."""


def note(name, event):
    with Path("notes", name).open("a") as notes:
        notes.write(f"{event} {os.getpid()}\n")


@contextmanager
def counted(name):
    """Add one to a number, in such a way that two callers at a time lose an update."""
    note(name, "begin")
    count = Path("notes", f"{name}.count")
    before = int(count.read_text() or 0) if count.exists() else 0
    yield
    count.write_text(str(before + 1))
    note(name, "end")


def send_invoice(number):
    with counted(f"invoice{number}"):
        if number == GATED_INVOICE and not Path("notes", "gated").exists():
            wait_at_gate("gated")
        time.sleep(WORK_S)


async def send_invoice_async(number):
    with counted(f"invoice{number}"):
        await asyncio.sleep(WORK_S)


def import_feed():
    with counted("feed"):
        time.sleep(10 * WORK_S)


def prepare():
    note("prepare", "end")


def wait_at_gate(name):
    """Go on only when the step allows it, so that its faults meet work that is under way."""
    note(name, "begin")
    while not Path("notes", "gate").exists():
        time.sleep(WORK_S)
    note(name, "end")
