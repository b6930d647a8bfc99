"""The commands that show, revert and remove the past of keys."""
