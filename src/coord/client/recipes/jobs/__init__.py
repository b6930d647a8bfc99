"""A job that runs once for each period or id, across hosts.

Every host calls the job. The callers take a lock in turn, and each checks a key, called the mark, that records whether
this period or id has already succeeded. Read `steps.py` first, which has that protocol. `periods.py` and `zones.py`
compute the periods. The other files handle wrong clocks, changed schedules, restored clusters and the pruning of old
marks.
"""
