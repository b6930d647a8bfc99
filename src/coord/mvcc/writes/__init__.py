"""Applies writes to the state machine: checks them, changes the keys, and records the answers.

Read `apply.py` first, which takes each write of a log entry through these steps. `writer.py` changes keys so that a
failed write can be rolled back, `txn.py` runs transactions, and `exactly_once.py` recognizes retries.
"""
