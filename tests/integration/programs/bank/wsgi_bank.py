"""The bank of `test_bank.py`, for gunicorn."""

import os
import time
from pathlib import Path
from urllib.parse import parse_qsl

import coord

TTL_S = 4

client = coord.connect_sync(timeout=30)
# Under --preload, the workers inherit a client that has a connection and has held a lock.
with client.lock("migration", ttl=60):
    pass


def transfer(source, target, amount, receipt, gate=""):
    with client.lock(f"account/{source}", f"account/{target}", ttl=TTL_S) as lock:
        puts = [coord.op.put(f"receipt/{receipt}", b"")]
        for key, change in (f"balance/{source}", -int(amount)), (f"balance/{target}", int(amount)):
            puts.append(coord.op.put(key, coord.to_json(client.get(key).json() + change)))
        if gate:
            Path(gate).write_text(str(os.getpid()))
            while Path(gate).exists():
                time.sleep(0.05)
        client.txn(then=puts, fence=lock)


def app(environ, start_response):
    outcome = "done"
    try:
        transfer(**dict(parse_qsl(environ["QUERY_STRING"])))
    except coord.errors.CoordError as error:
        outcome = f"{type(error).__name__}: {error}"
    start_response("200 OK", [])
    return [coord.to_json(outcome)]
