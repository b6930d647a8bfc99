"""Answers `coord explain --key`, `--lock` and `--service` from the store's history, and adds reasons from the logs.

Read `ends.py` first. It defines the two terms used here: a "holding" is one client's ownership of a key, and an "end"
is a write that deletes or takes over held keys. `search.py` reads the history, `answer.py` matches it with the logs,
into the same `Facts` that the logs alone yield, and `sentences.py` says who holds the name now.
`periods.py` lists who held the name before.
"""
