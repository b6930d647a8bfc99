"""A running node: the parts that replicate the log, apply it, and serve clients' requests.

A part is an object with one job, and most subpackages hold the parts for one topic, such as `writes/` or `leases/`.
Read `node.py` first, which lists the parts and starts their tasks. `turns.py` has the order in which the main loop runs
the parts, and `compose.py` creates and connects them. Clients' requests enter through `service.py`, and other members'
messages through `peer_handler.py`.

A part does the work of requests in its turn, a plain method that the main loop calls. A part that also has a Trio task,
to wait for a timer or the network, is an actor. No actor's task wakes for a put. The five main actors are:

- The election (`election.py`). Its turn tracks this member's Raft role, and its task runs the leader's tasks.
- A replicator (`peers/replicator.py`). Its task keeps the link to one member up, and the turn of `Peers` sends on it.
- The applier (`writes/applier.py`). Its turn applies committed entries, and its task times flushes and compaction.
- The lease reaper (`leases/lease_reaper.py`). Its task runs on the leader, and expires the leases that nobody renews.
- The watch broadcaster (`watches/watch_broadcaster.py`). Its turn sends events, and its task looks after idle watches.
"""

from coord.system.windows import refuse_windows

# Refuse Windows here with a clear error. A simulated node would otherwise fail obscurely at some later import.
refuse_windows()
