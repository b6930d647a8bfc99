"""Three nodes as careful people run them: TLS everywhere, with certificates for clients too, and users."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from attrs import define, field

import coord
from tests.integration.certificates import Files
from tests.integration.processes import ProcessCluster

TOKEN_LIFE_S = 3
"""So short that a client which comes back must log in again."""
USER = "root"
PASSWORD = "top"


@define(eq=False)
class SecuredCluster(ProcessCluster):
    """A cluster that takes only TLS, and requires a user and a certificate."""

    has_tls: ClassVar[bool] = True

    token_life_s: int = TOKEN_LIFE_S
    files: Files = field(init=False)

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        place = self.directory / "certificates"
        place.mkdir()
        self.files = Files(place)
        # It names no user, so the password alone says who a client is.
        certificate, key = map(str, self.files.issue("client", "client.example", common_name="nobody"))
        for node in self.nodes.values():
            node.ca_file = str(self.files.ca)
            url = f"https://{node.endpoint}"
            node.flags = (
                *node.flags, *self.files.flags(node.name), f"--trusted-ca-file={self.files.ca}", "--client-cert-auth",
                f"--listen-client-urls={url}", f"--advertise-client-urls={url}",
                f"--auth-token-ttl={self.token_life_s}s",
            )  # fmt: skip
        ca = str(self.files.ca)
        self.access = {
            "tls": coord.Tls(ca_file=ca, cert_file=certificate, key_file=key), "user": USER, "password": PASSWORD
        }  # fmt: skip
        self.credentials = ca, certificate, key, USER, PASSWORD

    def start(self, environ: Mapping[str, str] | None = None) -> None:
        """See `ProcessCluster`. The first start enables authentication."""
        is_new = not any(node.lives for node in self.nodes.values())
        super().start(environ)
        if is_new:
            with coord.connect_sync(self.endpoints, **self.access) as client:
                client.user_add(USER, PASSWORD)
                client.user_grant(USER, "root")
                client.auth_enable()
