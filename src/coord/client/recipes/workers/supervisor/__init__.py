"""Runs queue handlers, partitions and periodic jobs through lost sessions, outages and deploys."""
