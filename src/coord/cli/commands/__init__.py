"""A file for each command, named like the command. `coord.cli.main` lists them, and loads one when it is used."""
