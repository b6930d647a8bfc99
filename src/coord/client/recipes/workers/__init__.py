"""Recipes that share out work: jobs, queues and partitions, and the supervisor that runs them."""
