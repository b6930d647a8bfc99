"""The choice between a cluster and one that was recovered or restored from it (S49)."""
