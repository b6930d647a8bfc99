"""The release of coord. It has its own module, so that any layer can import it."""

__version__ = "2.0.0"
