"""The commands that create a cluster, change its hosts and members, and upgrade it.

Read `setup.py` first, which has `coord init`, `invite` and `join`. `leave.py` and `renumber.py` act on a host that was
set up that way; the logic of all of them is in `coord.hosts.setup`. `member.py` and `move_leader.py` follow etcdctl,
and `upgrade/` guides a rolling upgrade.
"""
