"""The documented configurations for three hosts.

`tests/docs/operations/test_runbooks.py` starts a cluster with them.
"""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from coord.config import load

CONFIGS = Path(__file__).parents[3] / "configs" / "three-hosts"
NAMES = ("n1", "n2", "n3")


def text(name: str) -> str:
    return (CONFIGS / f"{name}.toml").read_text(encoding="utf-8")


@pytest.mark.parametrize("name", NAMES)
def test_each_sample_configuration_is_valid_unchanged(name: str) -> None:
    config = load({"config-file": name}, {}, text)
    assert config.name == name
    assert not config.unrecognized
    assert config.backup_dir == "/var/lib/coord-backups"
    assert not config.insecure
    assert config.trusted_ca_file == config.peer_trusted_ca_file, "or a client needs no credential"
    assert config.client_cert_optional
    assert all(url.is_tls for url in (*config.listen_client_urls, *config.listen_peer_urls))
    assert [member for member, _ in config.initial_cluster] == list(NAMES)


def test_the_configurations_differ_only_in_name_and_address() -> None:
    one = text("n1")
    for number, name in enumerate(NAMES, start=1):
        host = f'"https://10.0.0.{number}:'
        shared = "initial-cluster = "
        mine = [line.replace(host, '"https://10.0.0.1:') for line in text(name).splitlines()]
        mine = [line if line.startswith(shared) else line.replace(name, "n1") for line in mine]
        assert mine == one.splitlines()
        assert tomllib.loads(text(name))["initial-cluster"] in next(line for line in mine if line.startswith(shared))
