"""The subcommands of `coord`, in one package for each section of the help.

Most commands have a file that is named after them. `cli/command_table.py` lists them all. Each is imported when it
is used. Read `keys/put.py` first: it is a short and typical command.
"""
