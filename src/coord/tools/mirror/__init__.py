"""The parts of `coord mirror`."""
