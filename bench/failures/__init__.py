"""Benchmarks of a cluster in trouble: a lost leader or quorum, floods of requests, and leaks over time.

Each file is a program for `bench/run.py`.
"""
