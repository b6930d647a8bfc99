"""Turns log events into incidents. It has no clock, file or task, so the same events give the same answer."""
