"""The subcommands of `coord`, in one package for each section of the help.

Most commands have a file that is named after them. `coord.cli.main` lists them all, and imports a command only when it
is used. Read `keys/put.py` first: it is a short and typical command.
"""
