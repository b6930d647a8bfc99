"""Programs for those who work on coord. They are not installed with it."""
