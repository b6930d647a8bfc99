"""A local copy of all keys below a prefix, for `client.view`. Read `state.py` first, which both clients share."""
