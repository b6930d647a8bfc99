"""The credentials with which a client logs in."""

from __future__ import annotations

from attrs import define, field


@define(eq=False)
class Credentials:
    """A user name with its password and latest login token. An empty name means that the client does not log in.

    A client shares this object with the helper clients that it opens to individual nodes. Checking a password costs a
    node 60 ms of CPU, so logins send the token instead, for as long as there is one that nodes accept.
    """

    user: str = ""
    password: str = field(default="", repr=False)
    token: str = field(default="", repr=False)
    """The token returned by the last login. Empty before the first login, or after a node has rejected the token."""

    def arguments(self) -> list[str]:
        """Return the arguments of the next login."""
        return [self.user, "", self.token] if self.token else [self.user, self.password]
