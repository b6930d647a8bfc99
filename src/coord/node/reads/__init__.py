"""Linearizable and serializable reads. `node/dispatch.py` makes them from requests."""
