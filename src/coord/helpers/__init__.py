"""Small utilities that every layer of coord may use.

Some parse and format text for people: `durations.py`, `moments.py` and `sizes.py`. `printable.py` and `redaction.py`
make text safe to print or log. The others read and write small files on a host. The modules are mostly independent, so
start with the one that you need; `durations.py` is a short example.
"""
