"""A running node: the parts that replicate the log, apply it, and serve clients' requests.

A part is an object with one job, and most subpackages hold the parts for one topic, such as `writes/` or `leases/`.
Read `node.py` first, which lists the parts and starts their tasks. `turns.py` has the order in which the main loop runs
the parts, and `compose.py` creates and connects them. Clients' requests enter through `service.py`, and other members'
messages through `peer_handler.py`.
"""

from coord.helpers.windows import refuse_windows

# Refuse Windows here with a clear error. A simulated node would otherwise fail obscurely at some later import.
refuse_windows()
