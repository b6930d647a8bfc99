"""Runs the steps of a recipe, on an event loop or for a thread."""
