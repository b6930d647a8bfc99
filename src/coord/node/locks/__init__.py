"""Contenders that wait at this member until they own a lock."""
