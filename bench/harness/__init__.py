"""What the benchmarks measure on: clusters of coord, of etcd and of other servers, slow disks, and the rows to compare.

Read `cluster.py` first, and then `sides.py`.
"""
