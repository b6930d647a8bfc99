"""A naive model of what coord promises. It shares no code with the state machine, so each checks the other."""
