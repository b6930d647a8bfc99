"""Where a host keeps its files, and the text of its settings."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import frozen

from coord.config import Url, load, read_file
from coord.errors import ConfigError

LOOPBACK: Final = "127.0.0.1"


@frozen
class Layout:
    """The file locations of one member.

    `home` holds the operator's files, and the node writes only to the other paths.
    """

    home: Path
    data: Path
    backups: Path
    members: Path

    @classmethod
    def of_system(cls, root: Path) -> Layout:
        """Return the standard locations for a systemd service, under the file system root `root`."""
        lib = root / "var/lib"
        return cls(root / "etc/coord", lib / "coord", lib / "coord-backups", lib / "coord-members/members.json")

    @classmethod
    def within(cls, directory: Path) -> Layout:
        """Return the locations for a node that keeps everything inside the directory given with `--dir`."""
        return cls(directory, directory / "data", directory / "backups", directory / "members.json")

    @property
    def settings(self) -> Path:
        """The path of the node's configuration file."""
        return self.home / "coord.toml"

    @property
    def profile(self) -> Path:
        """The path of the client profile for the user root."""
        return self.home / "client.toml"

    @property
    def ca(self) -> Path:
        """The CA's certificate."""
        return self.home / "ca.crt"

    @property
    def ca_key(self) -> Path:
        """The CA's key."""
        return self.home / "ca.key"

    @property
    def progress(self) -> Path:
        """The path of the file that records the setup's progress, so that an interrupted command can resume."""
        return self.home / "setup.json"

    def current_ca(self) -> tuple[Path, Path]:
        """Return the paths of the current CA's certificate and key.

        After a CA rotation, these are no longer the files in `home`, and are found through the member's settings.
        """
        if self.progress.exists():
            with suppress(ConfigError):
                if host := load({"config-file": str(self.settings)}, {}, read_file).host_files:
                    return host.current_ca(self.ca, self.ca_key)
        return self.ca, self.ca_key


def render_settings(
    layout: Layout, name: str, url: Url, peer_port: int, listen: list[str], more: Mapping[str, str]
) -> str:
    """Return the text of `coord.toml`. The node listens for clients on all of `listen`, and for peers on the first."""
    sections: dict[str, dict[str, object]] = {
        "This member.": {
            "name": name,
            "data-dir": layout.data,
            "listen-client-urls": [Url(host, url.port, is_tls=True) for host in listen],
            "listen-peer-urls": [Url(listen[0], peer_port, is_tls=True)],
            "advertise-client-urls": [url],
            "initial-advertise-peer-urls": [Url(url.host, peer_port, is_tls=True)],
        },
        "With an empty data-dir, the node asks the members that it last knew. It never founds a cluster.": {
            "initial-cluster-state": "existing",
            "members-file": layout.members,
        },
        "The node signs and renews its own certificate. A client needs a password or a certificate.": {
            "ca-key-file": layout.ca_key,
            "peer-trusted-ca-file": layout.ca,
            "trusted-ca-file": layout.ca,
            "client-cert-auth": True,
            "client-cert-optional": True,
        },
        "History and backups.": {
            "auto-compaction-retention": "24h",
            "auto-compaction-before-quota": True,
            "backup-dir": layout.backups,
            "backup-interval": "24h",
            "backup-keep": 7,
        },
    }
    if rest := {key: value for key, value in more.items() if not any(key in one for one in sections.values())}:
        sections["From --set."] = dict(rest)
    lines = ["# The settings of this node. 'coord serve --help' explains each. Restart the node after a change."]
    for comment, settings in sections.items():
        lines += ["", f"# {comment}"]
        for key, value in settings.items():
            lines.append(f"{key} = {json.dumps(more.get(key, value), default=str, ensure_ascii=False)}")
    return "\n".join(lines) + "\n"
