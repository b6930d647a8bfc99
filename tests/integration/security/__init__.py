"""Real nodes with TLS, users and permissions."""
