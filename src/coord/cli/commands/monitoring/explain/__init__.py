"""`coord explain`: asks the nodes, their logs and the store what went wrong. The rules are in `coord.explain`.

Read `command.py` first. `log_sources/` collects the log events, and `report.py` formats the incidents that the rules
find in them. `key_history/` answers a question about one key, lock or service.
"""
