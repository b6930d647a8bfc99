"""The lease of a session: its keep-alives, its local deadline, and the keys that tasks claim under it."""
