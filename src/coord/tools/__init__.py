"""The logic behind the `coord` commands, separate from their command-line handling.

This code does not parse flags or print: it reports progress to a callback, and raises `CommandError` on failure. Read
`errors.py` first. Each subpackage serves one command or a family of commands, such as `setup`, `mirror` or `certs`.
"""
