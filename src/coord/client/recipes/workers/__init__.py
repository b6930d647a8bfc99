"""Recipes that distribute work among processes: jobs, queues and partitions, and the supervisor that runs them.

`once/` runs a job once per period, `queue/` hands out items, and `partitions/` divides a list of names among workers.
`supervisor/` keeps all three running through outages. Read `work/steps.py` first: jobs and queue claims are both locks
that record the outcome of their block.
"""
