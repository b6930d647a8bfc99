"""The commands for the past of keys: `coord history`, `coord diff` and `coord revert`."""
