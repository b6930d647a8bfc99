"""Authentication and authorization: users, roles and permissions as replicated state."""
