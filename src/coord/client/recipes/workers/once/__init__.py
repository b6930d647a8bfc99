"""A job that runs once for each period or id, across hosts."""
