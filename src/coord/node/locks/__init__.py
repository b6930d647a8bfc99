"""Contenders that wait at this member until they own a lock, and the lists of locks and services."""
