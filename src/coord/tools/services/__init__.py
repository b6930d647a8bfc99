"""Implements `coord dns` and `coord render`, which offer service discovery to programs without a coord client.

For `coord dns`, read `dns_server.py` first, and then `catalog.py`, which caches the services. For `coord render`, read
`renderer.py` first, which fills a template (`template.py`) and writes it to a file (`target.py`).
"""
