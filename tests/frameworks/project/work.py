"""What the page calls "your own code". Each function notes its begin and its end in a file of `notes/`."""

import asyncio
import os
import time
from contextlib import contextmanager
from pathlib import Path

WORK_S = 0.03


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
        pass_gate()
        time.sleep(WORK_S)


async def send_invoice_async(number):
    with counted(f"invoice{number}"):
        await asyncio.sleep(WORK_S)


def import_feed():
    with counted("feed"):
        pass_gate()
        time.sleep(10 * WORK_S)


def prepare():
    note("prepare", "end")


def wait_at_gate(name):
    note(name, "begin")
    pass_gate()
    note(name, "end")


def pass_gate():
    """Wait while the step keeps the gate closed, so that its faults and other callers meet work that is under way."""
    while Path("notes", "closed gate").exists():
        time.sleep(WORK_S)
