"""The client port: admission of connections, coord's native protocol, and the HTTP pages.

Start with `client_listener.py`, which accepts connections and picks the protocol for each. `connection.py` serves a
client of the native protocol, and `admission.py` limits the number of connections. `pages.py` has the health checks and
metrics, `ui.py` the web page, `join.py` the endpoint for `coord join`, and `client_keys.py` checks the keys of client
certificates.
"""
