"""Barriers and double barriers."""
