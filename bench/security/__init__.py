"""Benchmarks of what TLS, logins and permissions cost.

Each file is a program for `bench/run.py`.
"""
