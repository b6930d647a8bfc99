"""Formats the responses of the cluster, with one printer for each format of `--write-out`.

Read `printer.py` first: it defines the `Printer` protocol, which `simple.py`, `table.py`, `fields.py`, `json.py` and
`jsonl.py` implement in whole or in part. `rows.py` builds the rows that several formats share. The other files lay out
the output of particular commands, such as `coord top` and `coord locks`.
"""
