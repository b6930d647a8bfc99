"""How a client finds its cluster and stays connected: endpoints, profiles and logins.

Read `reconnect.py` first: it dials nodes, logs in and keeps a standby connection. `endpoints.py` parses endpoints and
decides which one to try next. `ballast.py` steers a balancer away from an isolated member. A profile is a TOML file
with endpoints and credentials. `profile.py` parses it, `profile_file.py` reloads it, and `profile_tracker.py` applies
its changes, and those of the cluster's membership, to a running client.
"""
