"""Registers an instance of a service, while its health check passes."""

from coord import moved

__getattr__ = moved.classes_of(__name__)
