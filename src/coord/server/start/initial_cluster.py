"""Derives a member's identity and its initial cluster from the configuration.

`coord snapshot restore` needs these too. This module must not import the running node, which would take a third of the
time of a restore.
"""

from __future__ import annotations

from pathlib import Path

from coord.config import ServeConfig
from coord.config.addresses import parse_url
from coord.errors import ConfigError
from coord.files.members_file import read_members
from coord.node.startup.flags import Flags


def flags_of(config: ServeConfig) -> Flags:
    """Return the settings that identify this member and say how it founds or joins its cluster."""
    return Flags(
        name=config.name,
        peer_urls=tuple(map(str, config.initial_advertise_peer_urls)),
        client_urls=tuple(map(str, config.advertise_client_urls)),
        token=config.initial_cluster_token,
        initial_cluster=_initial_cluster(config),
        is_existing=config.initial_cluster_state == "existing",
        auto_rejoin=config.auto_rejoin,
    )


def _initial_cluster(config: ServeConfig) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """Return the name and the peer URLs of each initial member. Raises `ConfigError`.

    They come from `--members-file`, unless `--initial-cluster` was given explicitly.
    """
    members = {name: tuple(map(str, urls)) for name, urls in config.initial_cluster}
    if config.members_file and "initial-cluster" not in config.sources:
        try:
            for name, listed in read_members(Path(config.members_file)).items():
                urls = tuple(str(parse_url(url).plain) for url in listed.peer_urls)
                if set(urls).isdisjoint(members[config.name]):
                    members.setdefault(name, urls)
        except ValueError as error:
            raise ConfigError(f"--members-file cannot be used: {error}") from None
    return tuple(members.items())
