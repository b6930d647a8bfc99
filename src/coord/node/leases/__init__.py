"""Lease timekeeping: the leader tracks each lease's deadline, and expires leases through log entries.

Read `lessor.py` first, which keeps the deadlines and handles renewals and checkpoints. `lease_reaper.py` decides when
overdue leases expire. `lookahead.py` lets renewals be answered while apply lags behind, and `expiries.py` logs whose
leases have expired. The replicated table of leases is in `mvcc/leases/`.
"""
