"""Logins, per-user limits and connection tracking for a node's clients, whichever protocol they speak.

Read `logins.py` first: it checks passwords and auth tokens, with the help of `login_throttle.py`, `tokens.py` and
`issued_tokens.py`. `limiter.py` enforces the limits of each user, `connected.py` tracks who is connected, and
`leader_announcer.py` notifies clients when the leader or the membership changes.
"""
