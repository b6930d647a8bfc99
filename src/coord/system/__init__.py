"""What coord must know about the operating system and the Python interpreter that it runs on.

Read `forks.py` first, which resets clients in a forked process. `running_threads.py` lets threads end before the
process does, and `real_time.py` has clocks that a test cannot fake. `windows.py` and `linux_calls.py` cover differences
between platforms, and `libraries.py` says what to install when a library is missing.
`signal_wakeup.py` wakes the main thread for a signal that another thread has received. `deferred_imports.py`
lets commands start quickly.
"""
