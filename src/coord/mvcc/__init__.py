"""The replicated state machine: a multi-version key-value store with leases, users and quotas.

It applies committed log entries deterministically, without clocks, randomness or files, and keeps its state in a
`backend.Backend`. Read `machine.py` first, which is the interface, and then `writes/apply.py` for writes and
`reads/ranges.py` for reads. `slicing.py` explains why so many functions here are generators.
"""
