"""The commands that work with past revisions of keys: `history`, `diff`, `revert` and `compaction`.

Read `diff.py` first: it is the shortest user of `revisions.py`, which turns times into revisions, and of `output.py`,
which prints changes. `revert.py` computes its changes in `revert_plan.py`, and applies them in `revert_write.py`.
"""
