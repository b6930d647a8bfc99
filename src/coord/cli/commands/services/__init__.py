"""The commands for service discovery.

Read `register.py` first, which registers an instance of a service, and then `discover.py`, which lists the instances.
`services.py` lists all services. `dns.py` and `render.py` run as daemons that publish instances through DNS or a config
file; their logic is in `coord.tools.services`.
"""
