"""The state machine of all clients. Pure: a driver adds sockets, a clock and tasks."""
