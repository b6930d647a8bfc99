"""Typed settings that follow the keys below a prefix."""

from coord import moved

__getattr__ = moved.classes_of(__name__)
