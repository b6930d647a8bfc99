"""The commands of the pages for operators, run against real nodes."""
