"""Authentication and authorization: users, roles and permissions as replicated state.

Read `store.py` first, which applies changes and checks requests. `permissions.py` merges a user's roles for fast
checks, `rows.py` defines the stored form, and `invitations.py` revokes join tokens when a member is removed.
"""
