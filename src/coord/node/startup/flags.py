"""What a node's flags say about its member and the cluster that it founds or joins."""

from __future__ import annotations

from attrs import frozen

from coord.node.identity.hello_check import bootstrap_id
from coord.protocol.entries import Member, initial_member_id, initial_members
from coord.store.data_directory import Identity


@frozen
class Flags:
    """The command-line flags that describe this member and its initial cluster. URLs are plain strings."""

    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    token: str
    initial_cluster: tuple[tuple[str, tuple[str, ...]], ...]
    is_existing: bool = False
    auto_rejoin: bool = False

    @property
    def bootstrap_id(self) -> int:
        """A hash of the initial cluster and its token, which is equal for members that got the same flags."""
        return bootstrap_id(self.token, self.initial_cluster)

    @property
    def member_id(self) -> int:
        """The id that the flags give this member, or 0 if its cluster assigns it."""
        return 0 if self.is_existing else initial_member_id(self.token, self.name, self.peer_urls)

    @property
    def members(self) -> tuple[Member, ...]:
        """The initial members named by the flags. Empty when joining an existing cluster.

        In that case the flags only list the peers to contact.
        """
        return () if self.is_existing else initial_members(self.token, self.initial_cluster)

    def is_of(self, identity: Identity) -> bool:
        """Return whether these flags are consistent with the member id stored in the data directory.

        They always are if the flags determine no id, or if the stored id was assigned by the cluster.
        """
        return self.member_id in (0, identity.member) or identity.is_id_assigned

    @property
    def other_urls(self) -> list[str]:
        """The peer URLs of the other members."""
        return [url for _, urls in self.initial_cluster for url in urls if url not in self.peer_urls]
