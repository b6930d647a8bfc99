"""The session that programs use: a lease that is kept alive, with a method for each recipe that needs one."""

from coord import moved

__getattr__ = moved.classes_of(__name__)
