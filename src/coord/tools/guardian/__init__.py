"""The guardian of `coord lock`: `process` is the script, and `launcher` starts and feeds it."""
