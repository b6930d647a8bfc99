"""A local copy of a key range, kept current by list and watch. Observers, discovery and settings build on it."""
