"""The bank of `test_bank.py`, for asyncio. A dependency takes the lock."""

# ruff: noqa: ASYNC110, ASYNC240  # the test opens the gate from another process

import asyncio
import os
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

from fastapi import Depends, FastAPI
from fastapi.responses import JSONResponse

import coord

TTL_S = 4


@asynccontextmanager
async def lifespan(app):
    async with coord.connect(timeout=30) as app.state.client:
        yield


app = FastAPI(lifespan=lifespan)


async def both_accounts(source: int, target: int):
    async with app.state.client.lock(f"account/{source}", f"account/{target}", ttl=TTL_S) as lock:
        yield lock


@app.post("/")
async def transfer(
    source: int,
    target: int,
    amount: int,
    receipt: str,
    lock: Annotated[coord.Lock, Depends(both_accounts)],
    gate: str = "",
):
    client = app.state.client
    puts = [coord.op.put(f"receipt/{receipt}", b"")]
    for key, change in (f"balance/{source}", -amount), (f"balance/{target}", amount):
        puts.append(coord.op.put(key, coord.to_json((await client.get(key)).json() + change)))
    if gate:
        Path(gate).write_text(str(os.getpid()))
        while Path(gate).exists():
            await asyncio.sleep(0.05)
    await client.txn(then=puts, fence=lock)
    return "done"


@app.exception_handler(coord.errors.CoordError)
async def report(_, error):
    return JSONResponse(f"{type(error).__name__}: {error}")
