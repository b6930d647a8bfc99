"""The commands that read and write keys and leases."""
