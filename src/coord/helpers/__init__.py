"""Small helpers for all layers: texts that people read and write, and a host's small files."""
