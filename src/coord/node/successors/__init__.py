"""Makes sure that only one cluster serves when a cluster was recovered or restored from another (S49).

The new cluster is called the successor, and the old one its predecessor. Read `succession_rule.py` first: it decides
which of the two stops, and records that as a "choice". `succession.py` polls the other members and acts on the
decision, and `revision_floor.py` keeps fencing tokens rising in the cluster that continues.
docs/internals/successors.md has the design.
"""
