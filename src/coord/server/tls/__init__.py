"""A node's certificates: loading, reloading, expiry, and the self-signed one."""
