"""Transfers leadership when another member would make a better leader (S48).

Read `disk_handover.py` first: it hands over when the leader's disk is stuck and other members' disks are not.
`leader_placement.py` hands over when another voter has a much shorter network round trip to a quorum.
"""
