"""The commands that show how a cluster is doing.

Read `endpoint.py` first, for the status and health of single nodes. `top.py` shows a live overview, and `explain/`
reports past incidents. `clients.py` lists connections, `du.py` shows the space used by prefix, `alarm.py` lists and
disarms alarms, and `check.py` runs the load test in `perf_load.py`. `mixed_clusters.py` warns if the endpoints belong
to different clusters.
"""
