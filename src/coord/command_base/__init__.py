"""How a command fails, how it waits for a cluster, and how it counts its work.

Read `errors.py` first, which has `CommandError` and the exit statuses. `wait.py` decides which errors a command
retries, and `progress.py` has the phase of its work. They stand below `cli/` because `hosts/` and `copying/` use them
too.
"""
