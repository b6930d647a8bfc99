"""Tab completion. Only a process that a shell starts for a Tab loads this.

The shell runs a script of `scripts.py`, which hands the line to `shells.py`. That splits it into words, and quotes the
answer. `candidates.py` finds the place of the cursor in the command, `argument_types.py` says what belongs there,
and `names.py` asks the cluster.
"""
