"""Work that writes when its lock may be gone, for each framework. It notes whether it `wrote` or was `refused`."""

import threading
from concurrent.futures import ThreadPoolExecutor

import work
from cluster import client

import coord

pool = ThreadPoolExecutor(1)
"""Its only thread starts in a block that is lost or fails, and then serves everybody."""


def write(name):
    work.note(name, "begin")
    work.pass_gate()
    try:
        client.put(f"late/{name}", b"")
    except coord.LockLost, coord.errors.FenceLost:
        work.note(name, "refused")
    else:
        work.note(name, "wrote")


@client.lock("{name}")
def fail(name):
    pool.submit(write, name)
    threading.Thread(target=write, args=[name]).start()
    raise OSError("an ordinary error")


@client.lock("{name}")
def hold(name):
    pool.submit(write, name).result()


def bystand(name):
    write(name)
    pool.submit(write, name).result()
