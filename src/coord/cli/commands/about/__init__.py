"""The commands about `coord` itself: `help`, `version` and `completion`.

None of them connects to a cluster. Each has its own file. Read `version.py` first, which is the smallest example of a
command.
"""
