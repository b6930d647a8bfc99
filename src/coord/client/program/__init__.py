"""Helpers that make the client behave well inside other people's programs.

Read `arguments.py` first: it checks the argument types of public calls. `misuse.py` has the errors for objects that are
used in the wrong way, `log.py` the client's logger, and `lazy.py` the lazy imports that keep commands quick to start.
"""
