"""Draws numbers from a counter until its input ends: `counter_program.py live ENDPOINTS NAME`.

At the end it stores the numbers that it has drawn in the key `drawn/NAME`.
"""

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import coord

THREADS = 3
PAUSE_S = 0.05


def main(endpoints, name):
    end = threading.Event()

    def draw(_):
        numbers = []
        while not end.wait(PAUSE_S):
            numbers.append(client.increment("counter"))
        return numbers

    with coord.connect_sync(endpoints, timeout=60) as client, ThreadPoolExecutor(THREADS) as pool:
        drawn = pool.map(draw, range(THREADS))
        print("lives", flush=True)
        sys.stdin.read()
        end.set()
        client.put(f"drawn/{name}", json.dumps([number for numbers in drawn for number in numbers]).encode())


if __name__ == "__main__":
    main(*sys.argv[2:])
