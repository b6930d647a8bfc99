"""Declared users: their file, what a cluster has of them, and the changes that make the two match."""
