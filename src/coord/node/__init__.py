"""A running node: the parts that replicate the log, apply it, and serve clients' requests.

A part is an object with one job, and most subpackages hold the parts for one topic, such as `writes/` or `leases/`.
Read `node.py` first, which lists the parts and starts their tasks. `turns.py` has the order in which the main loop runs
the parts, and `compose.py` creates and connects them. Clients' requests enter through `service.py`, and other members'
messages through `peer_handler.py`.

A part that also has a Trio task, to wait for a timer or the network, is an actor. The five main actors are:

- The election (`election.py`) tracks this member's Raft role, and runs the leader's tasks while the member leads.
- A replicator (`peers/replicator.py`) keeps the link to one other member up, and sends it entries and other messages.
- The applier (`writes/applier.py`) applies committed entries to the state machine, and answers the waiting clients.
- The lease reaper (`leases/lease_reaper.py`) runs on the leader, and expires the leases that nobody renews.
- The watch broadcaster (`watches/watch_broadcaster.py`) owns all watches, and sends them their events.
"""

from coord.system.windows import refuse_windows

# Refuse Windows here with a clear error. A simulated node would otherwise fail obscurely at some later import.
refuse_windows()
