"""Operations on the data directory of a node that is not serving: restore, replay, and recovery from quorum loss.

Read `restore.py` first, which makes a new cluster from a snapshot file. `recover.py` makes one from a surviving
member's directory, which `reader.py` reads. `replay.py` rolls a backup forward to a point in time, `policy.py` holds
what differs between the commands, and `resume.py` restarts a cluster that has stopped in favour of another.
"""
