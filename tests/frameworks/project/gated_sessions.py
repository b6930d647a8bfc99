"""Makes `manage.py clearsessions` last as long as a step needs."""

import work
from django.contrib.sessions.backends import db


class SessionStore(db.SessionStore):
    @classmethod
    def clear_expired(cls):
        work.wait_at_gate("command")
