"""Leases, and the locks that are held under them."""
