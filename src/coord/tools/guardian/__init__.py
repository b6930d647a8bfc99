"""guardian."""
