"""One node and its parts."""
