"""A job that runs once for each period or id, across hosts.

Every host calls the job. The callers take a lock in turn, and each checks a key, called the mark, that records whether
this period or id has already succeeded. Read `caller.py` first, which has that protocol. `run.py` has what the work
gets, and `marks.py` what is stored of its runs. `periods.py` and `zones.py` compute the periods. `versions.py` handles
changed schedules, and `clocks.py` wrong clocks and restored clusters.
"""
