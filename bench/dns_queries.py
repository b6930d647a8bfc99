"""The CPU time of `coord dns` for one query, and for one change, with 3 to 3 000 instances. Needs Linux.

One client asks by UDP, and waits for each answer. A change registers or ends an instance, and asks once afterwards.
"""

from __future__ import annotations

import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from dns import message

import coord
from coord.client.sync.client import BlockingClient
from launcher import Server, free_port, until

SIZES = 3, 30, 300, 3000
QUERIES = ("A", 512), ("SRV", 512), ("SRV", 8192)
QUERY_COUNT = 300
CHANGE_COUNT = 20


async def register(endpoint: str) -> None:
    async def one(size: int, number: int) -> None:
        lease = (await client.lease_grant(3600)).id
        await client.put(
            f"s{size}/instance/{lease:x}", b'{"address":"10.1.%d.%d:80"}' % divmod(number, 256), lease=lease
        )

    async with coord.connect(endpoint, timeout=60) as client, trio.open_nursery() as nursery:
        for size in SIZES:
            for number in range(size):
                nursery.start_soon(one, size, number)


def ask(udp: socket.socket, size: int, kind: str, payload: int) -> int:
    """Return the number of records in the answer."""
    with suppress(ConnectionError):
        udp.send(message.make_query(f"s{size}.service.coord", kind, payload=payload).to_wire())
        return int.from_bytes(udp.recv(payload)[6:8])
    return 0


def change(client: BlockingClient, udp: socket.socket, size: int) -> None:
    lease = client.lease_grant(3600).id
    client.put(f"s{size}/instance/{lease:x}", b'{"address":"10.2.0.1:80"}', lease=lease)
    ask(udp, size, *QUERIES[0])
    client.lease_revoke(lease)
    ask(udp, size, *QUERIES[0])


def cpu_ms(pid: int, work: Callable[[], object], count: int) -> float:
    clock = ~pid << 3 | 2  # Linux's clock for the CPU time of a process
    began = time.clock_gettime(clock)
    for _ in range(count):
        work()
    return (time.clock_gettime(clock) - began) * 1e3 / count


def main() -> None:
    port = free_port()
    with tempfile.TemporaryDirectory() as directory, Server(Path(directory)) as node:
        trio.run(register, node.endpoint)
        command = sys.executable, "-m", "coord", "dns", f"--endpoints={node.endpoint}", f"--listen=127.0.0.1:{port}"
        with (
            coord.connect_sync(node.endpoint) as client,
            socket.socket(type=socket.SOCK_DGRAM) as udp,
            subprocess.Popen(command) as server,
        ):
            try:
                udp.settimeout(60)
                udp.connect(("127.0.0.1", port))
                for size in SIZES:
                    cells = []
                    for kind, payload in QUERIES:
                        query = partial(ask, udp, size, kind, payload)
                        count = until(query, 60)
                        cells.append(f"{count:3} {kind} in {payload}: {cpu_ms(server.pid, query, QUERY_COUNT):.2f} ms")
                    change_ms = cpu_ms(server.pid, partial(change, client, udp, size), CHANGE_COUNT // 2) / 2
                    print(f"{size:4} instances", *cells, f"a change: {change_ms:.1f} ms", sep=" | ")
            finally:
                server.terminate()


if __name__ == "__main__":
    main()
