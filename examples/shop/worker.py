# worker.py
import json
import os

import coord
import psycopg


def store(item: coord.BlockingItem) -> None:
    with psycopg.connect() as database:  # an item can come twice, so a repeat must do no harm
        database.execute("INSERT INTO orders VALUES (%s, %s, %s) ON CONFLICT DO NOTHING", json.loads(item.value))


def ship(warehouse: coord.BlockingPartition) -> None:
    with psycopg.connect(autocommit=True) as database:
        while not warehouse.lost.wait(1):
            database.execute("UPDATE orders SET shipped = true WHERE warehouse = %s AND NOT shipped", [warehouse.name])


def report(run: coord.BlockingRun) -> None:
    with psycopg.connect() as database:
        database.execute("INSERT INTO reports SELECT %s, sum(quantity) FROM orders", [run.id])


with coord.connect_sync() as client:
    supervisor = client.supervisor()
    supervisor.queue("orders", store, concurrency=4)
    supervisor.partitions("shipping", os.environ["WAREHOUSES"].split(), ship)
    supervisor.job("report", report, every="10s")
    supervisor.main()
