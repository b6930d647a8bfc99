"""`coord render`, which keeps a configuration file up to date with keys and services.

`command.py` has the flags. Read `renderer.py` first, which fills a template (`template.py`) and writes it to a file
(`target.py`).
"""
