"""The loads that the benchmarks put on a server: through coord's clients, through those of peers, and as bare requests.

Read `coordload.py` first. `cycles.py` has the options and the report that the loads share.
"""
