"""The client's recipes on simulated clusters: locks, elections, queues, jobs, counters and services."""
