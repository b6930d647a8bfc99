"""The commands for locks, elections, jobs and queues."""
