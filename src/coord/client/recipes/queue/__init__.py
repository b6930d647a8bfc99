"""A FIFO queue."""

from coord import moved

__getattr__ = moved.classes_of(__name__)
