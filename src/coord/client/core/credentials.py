"""The credentials with which a client logs in."""

from __future__ import annotations

from attrs import define, field


@define(eq=False)
class Credentials:
    """A user, or none with an empty name. Shared by the clients that a client opens to single nodes.

    To check a password costs a node 60 ms of CPU. So only the first login sends it, and later ones send a token.
    """

    user: str = ""
    password: str = field(default="", repr=False)
    token: str = field(default="", repr=False)
    """From the last login. Empty if there is none, or if a node has refused it."""

    def arguments(self) -> list[str]:
        """Return the arguments of the next login."""
        return [self.user, "", self.token] if self.token else [self.user, self.password]
