"""Registers an instance of a service, while its health check passes."""
