"""Service discovery: a live view of the instances of a service."""

from coord import moved

__getattr__ = moved.classes_of(__name__)
