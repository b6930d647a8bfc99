"""The replicated state machine, without clock, randomness or files. It keeps its state in a `backend.Backend`."""
