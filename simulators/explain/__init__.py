"""Judges `coord explain` by what was really done to a cluster."""
