"""FastAPI runs plain handlers and background tasks in AnyIO's threads, which outlive the block that starts them."""

import late
from cluster import client
from fastapi import BackgroundTasks, Depends, FastAPI

app = FastAPI()
for handler in (late.fail, late.hold, late.bystand):
    app.post(f"/{handler.__name__}/{{name}}")(handler)


async def lock(name: str):
    async with client.lock(name):
        yield


@app.post("/plain/{name}", dependencies=[Depends(lock)])
def plain(name: str):
    late.write(name)


@app.post("/background/{name}", dependencies=[Depends(lock)])
async def background(name: str, tasks: BackgroundTasks):
    tasks.add_task(late.write, name)


@app.post("/later/{name}")
async def later(name: str, tasks: BackgroundTasks):
    tasks.add_task(late.bystand, name)
