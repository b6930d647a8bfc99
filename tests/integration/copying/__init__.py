"""Imports, exports and mirrors between real clusters."""
