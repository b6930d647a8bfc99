"""`coord dns`, which answers DNS queries with the instances of services.

`command.py` has the flags. Read `server.py` first, and then `catalog.py`, which caches the services. `zone.py` builds a
response from the `records.py` of a service.
"""
