"""Keeps this host's registered key and the cluster's CA current (S52)."""
