"""`make mutate`: plants bugs in new lines, one by one, and reports those that no test finds."""
