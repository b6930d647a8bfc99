"""`coord dev`, which runs a local cluster into which the user injects faults from the keyboard.

`command.py` has the flags. Read `cluster.py` first, which runs the node processes. `fault_proxy.py` has the proxies
between the nodes, `board.py` handles key presses and the status line, and `log_format.py` and `explanations.py` produce
the output that `dev_screen.py` shows.
"""
