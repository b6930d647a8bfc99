"""The path of a write: from a client's request, through Raft and the log, to the state machine and the reply.

Read `consensus.py` first, which validates writes and drives Raft. `forwarder.py` merges the writes into log entries,
and proposes these or sends them to the leader. `waiters.py` tracks which clients wait for which entry, and `applier.py`
applies committed entries and replies. `audit.py` logs who changed what.
"""
