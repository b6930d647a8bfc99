"""Benchmarks of the layers below a request: WebSocket, HTTP/2 and gRPC.

Each file is a program for `bench/run.py`.
"""
