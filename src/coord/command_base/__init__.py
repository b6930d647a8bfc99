"""How a command fails, and how it waits for a cluster.

Read `errors.py` first, which has `CommandError` and the exit statuses. `wait.py` decides which errors a command
retries. They stand below `cli/` because `hosts/` and `copying/` use them too.
"""
