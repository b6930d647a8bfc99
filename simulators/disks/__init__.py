"""A model of the protocol for disks that go back in time, and a search of all its states."""
