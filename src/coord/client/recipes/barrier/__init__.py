"""Barriers and double barriers."""

from coord import moved

__getattr__ = moved.classes_of(__name__)
