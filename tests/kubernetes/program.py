"""A team's program, which runs in a pod. It holds a lock and writes, and ends at its first error or lost write."""

import time

import coord

WRITES_PER_CHECK = 10

with coord.connect_sync() as client, client.session() as session, session.lock("job") as lock:
    prefix = f"written/{lock.fence}/"
    written = []
    longest_s = 0.0
    while True:
        began = time.monotonic()
        key = f"{prefix}{len(written):06}"
        client.put(key, key.encode(), fence=lock, timeout=60)
        written.append(key)
        longest_s = max(longest_s, time.monotonic() - began)
        if len(written) % WRITES_PER_CHECK == 0:
            stored = [pair.value.decode() for pair in client.range_response(prefix, prefix=True, timeout=60).kvs]
            assert stored == written, f"these writes are lost: {sorted(set(written) - set(stored))}"
            lock.check()
            print(f"{len(written)} writes are there; the slowest took {longest_s:.1f} s", flush=True)
        time.sleep(0.5)
