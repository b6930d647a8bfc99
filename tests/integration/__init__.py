"""Tests on real processes. The subfolders have the tests by subject, and this folder has what they share.

Read `cluster.py` and `processes.py` first. `test_dev.py` and `test_init_and_join.py` stay here, because the tests of
the last release's manual import them by these names (`make old-manuals`).

Import helpers by their full names. pytest calls this package `integration`, so a relative import loads a second copy.
"""
