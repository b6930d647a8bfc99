"""The commands that found a cluster, and change its hosts, members and release."""
