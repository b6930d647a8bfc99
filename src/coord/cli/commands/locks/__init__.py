"""The commands for locks, elections, jobs and queues.

Read `lock.py` first: `elect.py` and `once.py` hold something and run a child command in the same way. `locks.py` lists
and breaks locks, and `runs.py` shows the past runs of `coord once`. `queues.py` and `queue_work.py` have the commands
for queues.
"""
