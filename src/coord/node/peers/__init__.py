"""The network links between members: dialing, accepting, and the requests that members send each other.

Read `links.py` first: its class `Peers` owns all links, and performs the hello handshake. `replicator.py` keeps the
outgoing link to one member up, and `probe.py` sends one-off hellos. On top of the links, `leader_proxy.py` forwards
requests to the leader, and `fan_out.py` sends a request to all members.
"""
