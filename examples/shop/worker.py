# worker.py
import json
import os

import coord
import psycopg


def fence(database: psycopg.Connection, name: str, token: int) -> None:
    # Without the timeout, a worker that pauses before its commit would block the next owner.
    database.execute("SET LOCAL idle_in_transaction_session_timeout = '10s'")
    stored = database.execute(
        "INSERT INTO fences (name, token) VALUES (%s, %s) "
        "ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE fences.token <= excluded.token",
        [name, token],
    )
    if stored.rowcount == 0:
        raise RuntimeError(f"{name} has a later owner")


def store(item: coord.BlockingItem) -> None:
    with psycopg.connect() as database:  # an item can come twice, so a repeat must do no harm
        database.execute("INSERT INTO orders VALUES (%s, %s, %s) ON CONFLICT DO NOTHING", json.loads(item.value))


def ship(warehouse: coord.BlockingPartition) -> None:
    with psycopg.connect() as database:
        while not warehouse.lost.wait(1):
            fence(database, f"shipping/{warehouse.name}", warehouse.fence)
            database.execute("UPDATE orders SET shipped = true WHERE warehouse = %s AND NOT shipped", [warehouse.name])
            database.commit()


def report(run: coord.BlockingRun) -> None:
    with psycopg.connect() as database:  # a job can run twice too
        fence(database, "report", run.fence)
        database.execute("INSERT INTO reports SELECT %s, sum(quantity) FROM orders ON CONFLICT DO NOTHING", [run.id])


with coord.connect_sync() as client:
    supervisor = client.supervisor()
    supervisor.queue("orders", store, concurrency=4)
    supervisor.partitions("shipping", os.environ["WAREHOUSES"].split(), ship)
    supervisor.job("report", report, every="10s")
    supervisor.main()
