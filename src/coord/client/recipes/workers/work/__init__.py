"""A lock whose block ends with a record of its outcome. Claims of items and runs of jobs build on it."""
