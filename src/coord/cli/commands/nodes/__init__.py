"""The commands that run nodes.

Read `serve.py` first: its `run_node` starts a node. `etcd.py` calls it with etcd's flags, and `kubernetes.py` in a pod
of the Helm chart. `dev/` runs a whole cluster on one machine, for experiments.
"""
