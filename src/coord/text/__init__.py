"""Text that people write and read: how coord parses it, prints it and quotes it.

`durations.py`, `moments.py`, `sizes.py` and `member_name.py` parse and format values. `printable.py` and `redaction.py`
make text safe to print or log. `shell.py` quotes for a shell, and `quoting.py` as etcdctl does. `prometheus.py` writes
metrics. The modules are mostly independent; `durations.py` is a short example.
"""
