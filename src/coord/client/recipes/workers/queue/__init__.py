"""A FIFO queue."""

from coord.client.layout import queue_keys as layout

__all__ = ["layout"]  # `bench/recipes.py` imports it from here.
