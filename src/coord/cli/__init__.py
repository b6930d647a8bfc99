"""The `coord` command. Where etcdctl has the same command, its flags, output and exit statuses follow etcdctl's.

Read `main.py` first: it lists all commands and runs the one that the command line names. `command.py` and `flags.py`
parse the line, and `global_flags.py` turns the global flags into a client and a printer. The commands themselves are in
`commands/`, and the output formats in `output/`. `guardian/` watches over a user's command that runs under a lock. The
other files have what several commands share.
"""
