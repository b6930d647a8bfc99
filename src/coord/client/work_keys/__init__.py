"""How queues and jobs are stored as keys, and how to count them. Pure.

Read `protocol/queues/layout.py` and `queue_keys.py` first for the keys of a queue, and `records.py` for those of a job.
`catalog.py` finds all queues and jobs in a cluster, and `queue_counts.py` and `job_status.py` summarize their state.
`old_ids.py` keeps a queue from taking a program's own keys for items.

The recipes write these keys, and each node reads them for its metrics. An imported module stays in a node's memory
permanently, so nothing here imports a recipe.
"""
