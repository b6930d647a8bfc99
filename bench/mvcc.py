"""Measures the state machine: a put, the memory and pauses of the index with a million keys, and a restart.

python bench/mvcc.py [KEYS]
"""

from __future__ import annotations

import gc
import random
import resource
import sys
import time
from collections.abc import Callable
from pathlib import Path

from coord.codec import encode
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.machine import StateMachine
from coord.protocol.entries import NOTHING, Frame, WritesHeader, encode_writes
from coord.protocol.ops import Op
from coord.protocol.write_batches import encode_body
from simulators.stores.memory_backend import MemoryBackend

VALUE = b"x" * 256
WRITES_PER_ENTRY = 200


def resident_mib() -> float:
    """Return the resident memory of this process, in MiB."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * resource.getpagesize() / 2**20


def entry(body: bytes, client: int = 0, low: int = 0) -> bytes:
    """Return an entry of one frame."""
    return encode_writes(WritesHeader(1, 1, 128), [Frame(client, low, "", NOTHING, body)])


def puts(name: str, key: Callable[[int], bytes], *, client: int) -> None:
    """Apply 40 000 puts in entries of 200. Print the CPU time of one, including decoding."""
    machine = StateMachine(MemoryBackend())
    register = encode([[0, int(Op.REGISTER), None, []]])
    machine.apply(1, 1, entry(register))
    entries = []
    for number in range(0, 40_000, WRITES_PER_ENTRY):
        first = number + 1 if client else 0
        writes = [
            [first and first + place, int(Op.PUT), None, [key(number + place), VALUE]]
            for place in range(WRITES_PER_ENTRY)
        ]
        entries.append(entry(encode_body(writes), client, first))
    print(f"put, {name:<24} {apply(machine, entries) / 40_000 * 1e6:6.2f} µs")


def transactions() -> None:
    """Apply 400 transactions of 100 puts. Print the CPU time of one put, including decoding."""
    entries = []
    for number in range(400):
        operations = [[int(Op.PUT), [b"key%05d" % (number * 100 + place), VALUE]] for place in range(100)]
        entries.append(entry(encode([[0, int(Op.TXN), None, [[], operations, []]]])))
    spent = apply(StateMachine(MemoryBackend()), entries, first=1)
    print(f"put, {'100 in a transaction':<24} {spent / 40_000 * 1e6:6.2f} µs")


def apply(machine: StateMachine, entries: list[bytes], first: int = 2) -> float:
    """Apply entries, and return the CPU time in seconds."""
    started = time.process_time()
    for index, data in enumerate(entries, first):
        machine.apply(index, 1, data)
    return time.process_time() - started


def index(count: int) -> None:
    """Fill an index with `count` random keys. Print the memory, the longest put and the longest garbage collection."""
    randomness = random.Random(1)
    before = resident_mib()
    keys = KeyIndex()
    longest = 0.0
    started = time.process_time()
    for number in range(count):
        key = b"%08x" % randomness.getrandbits(32)
        put = time.thread_time()
        keys.put(key, number + 2)
        longest = max(longest, time.thread_time() - put)
    spent = time.process_time() - started
    print(f"index, {count} keys: {resident_mib() - before:.0f} MiB, {spent / count * 1e6:.2f} µs a key")
    print(f"index, longest put {longest * 1e3:.2f} ms")
    collected = time.thread_time()
    gc.collect()
    print(f"index, full collection {(time.thread_time() - collected) * 1e3:.2f} ms")


def restart(count: int) -> None:
    """Load a state machine from `count` records. Print the CPU time for a million, and the longest slice."""
    backend = MemoryBackend()
    machine = StateMachine(backend)
    for number in range(0, count, WRITES_PER_ENTRY):
        writes = [[0, int(Op.PUT), None, [b"%08d" % (number + place), VALUE]] for place in range(WRITES_PER_ENTRY)]
        machine.apply(number // WRITES_PER_ENTRY + 1, 1, entry(encode(writes)))
    machine.flush_rows()
    restarted = StateMachine(backend)
    longest = 0.0
    started = last = time.process_time()
    for _ in restarted.load():
        now = time.process_time()
        longest = max(longest, now - last)
        last = now
    spent = (last - started) / count
    print(f"restart, {spent * 1e6:.2f} s of CPU for a million records, longest slice {longest * 1e3:.1f} ms")


def main() -> None:
    """Run everything."""
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 1_000_000
    puts("100 keys, no client", lambda number: b"key%05d" % (number % 100), client=0)
    puts("100 keys, numbered", lambda number: b"key%05d" % (number % 100), client=1)
    puts("new keys in order", lambda number: b"key%05d" % number, client=0)
    puts("new keys at random", lambda number: b"%08x" % (number * 2654435761 % 2**32), client=0)
    transactions()
    index(count)
    restart(count // 4)


if __name__ == "__main__":
    main()
