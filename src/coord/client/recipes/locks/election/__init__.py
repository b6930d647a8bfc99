"""Leader election: a lock whose owner proclaims a value."""
