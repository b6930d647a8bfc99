"""The commands for service discovery.

Read `register.py` first, which registers an instance of a service, and then `discover.py`, which lists the instances.
`services.py` lists all services. `dns/` and `render/` are daemons that publish instances through DNS or a config file,
to programs without a coord client. Both read an instance's address with `addresses.py`.
"""
