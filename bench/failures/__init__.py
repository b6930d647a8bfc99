"""Benchmarks of a cluster in trouble: a member that is cut off, floods of requests, and leaks over time.

Each file is a program for `bench/run.py`.
"""
