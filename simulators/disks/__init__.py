"""A model of the protocol for disk rollbacks, and a search of all its states."""
