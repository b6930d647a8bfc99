"""Observes who owns an election or a lock."""
