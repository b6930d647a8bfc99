"""A team's program that holds a lock and works on a queue. It ends at its first error, or lost or doubled item."""

import time
from itertools import count

import coord

BACKLOG = 20
"""So many items wait in the queue while the members restart."""
ITEMS_PER_CHECK = 10

with coord.connect_sync(timeout=60) as client, client.session() as session, session.lock("job") as lock:
    queue = client.queue("items")
    for number in range(BACKLOG):
        queue.put(b"%d" % number)
    for number in count():
        queue.put(b"%d" % (number + BACKLOG))
        with queue.claim(session) as item:
            assert (item.value, item.attempt) == (b"%d" % number, 1), f"item {number} was due, not {item}"
            client.put(f"done/{number}", b"", fence=item)
            time.sleep(0.5)
        if number % ITEMS_PER_CHECK == 0:
            assert client.range_response("done/", prefix=True).count == number + 1
            lock.check()
            print(f"{number + 1} writes are there, one for each item", flush=True)
