"""Requests that inspect or administer a cluster, and their responses. Each module is loaded at its first use."""
