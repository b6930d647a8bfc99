"""Typed settings that follow the keys below a prefix."""
