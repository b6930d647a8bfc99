"""Gets the log events for `coord explain`: from files, or from the nodes themselves."""
