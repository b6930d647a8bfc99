"""The release of coord. It has its own module, so that any layer can import it."""

__version__ = "3.0.0"
