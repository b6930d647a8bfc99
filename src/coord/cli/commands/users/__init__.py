"""The commands for users, roles, authentication, quotas, profiles and certificates.

Read `user.py` first, and then `role.py` and `auth.py`, which follow etcdctl. `apply.py` sets up users from a TOML file.
`quota.py` and `user_limit.py` limit what a prefix or a user may consume. `cert.py`, `cert_keys.py` and `ca.py` handle
TLS certificates, and `profile.py` refreshes a client's profile. These commands share `user_profile.py`,
`current_profile.py` and `saving_profiles.py`, which make profiles, and `recent_logins.py`.
"""
