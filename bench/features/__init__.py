"""Benchmarks of single features: backups, watchers, rate limits and the web page.

Each file is a program for `bench/run.py`.
"""
