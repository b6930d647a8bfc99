"""Simulates the client under random faults, on each of the event loops that can drive it."""
