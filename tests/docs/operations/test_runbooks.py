"""An operator sets three hosts up by hand, and follows the pages for operators on them."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from textwrap import dedent

import pytest

from tests.docs.operations.hosts import ROOT, Host, three_hosts
from tests.docs.test_walkthrough import SECTION

BLOCK = re.compile(r"^ *```(?:sh|toml)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
NOT_RUN = {
    # It shows a file, and has no commands.
    "Profiles",
    # See test_teams.py and tests/cli/commands/users/test_apply.py.
    "Share a cluster among teams",
    "Declare users in a file",
    # They have a shell and nodes of their own: see test_operations.py and test_backups.py.
    "Practise a restore",
    "Get keys back from a backup",
    "Go back to any moment",
    # It needs systemd: see tests/systemd/run.py.
    "The journal",
    # It needs systemd and a bucket: see tests/systemd/bucket.py.
    "Save to a bucket each day",
    # It is for hosts from `coord init`: see tests/integration/hosts/test_ca_rotation.py.
    "Replace the CA",
    # It is for hosts from `coord init`: see tests/integration/hosts/test_volume_snapshots.py.
    "Go back to snapshots of volumes",
    # See test_members.py and test_renumber.py.
    "Change members by hand",
    "Change an address",
    "Move the leader",
}
RESTART = "Restart or stop a node"
BY_HAND = "Set up a cluster by hand"


class Page:
    """The blocks of a page, by section."""

    def __init__(self, name: str) -> None:
        _, *parts = SECTION.split((ROOT / "docs" / name).read_text(encoding="utf-8"))
        found = {title: BLOCK.findall(body) for title, body in zip(parts[::2], parts[1::2], strict=True)}
        self._blocks = {title: list(map(dedent, blocks)) for title, blocks in found.items() if blocks}
        self.left = self._blocks.keys() - NOT_RUN

    def __getitem__(self, title: str) -> list[str]:
        self.left.discard(title)
        return self._blocks[title]


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[list[Host]]:
    made = three_hosts(tmp_path)
    yield made
    for host in made:
        host.kill()


def on_all(hosts: list[Host], block: str) -> list[str]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda host: host.run(block), hosts))


def set_up(page: Page, hosts: list[Host]) -> None:
    first = hosts[0]
    certify, install, start, check, _ = page[BY_HAND]
    first.run(certify)
    for host in hosts:
        for name in ("ca.crt", f"{host.name}.crt", f"{host.name}.key"):
            shutil.copy(first.home / "certs" / name, host.home)
    on_all(hosts, install)
    for host in hosts:
        host.settings.write_text(host.local(host.settings.read_text()))
    on_all(hosts, start)
    first.run("export COORD_COMMAND_TIMEOUT=30s COORD_DIAL_TIMEOUT=30s")
    assert first.run(check).count("is healthy") == 3
    # Until authentication is enabled, every client needs a certificate.
    assert first.run("coord put greeting hello") == "OK\n"
    scrape = "curl -s --cacert $COORD_CACERT https://10.0.0.1:7379/metrics"
    assert "has_leader" not in first.run(f"{scrape} || true")
    assert "has_leader 1" in first.run(scrape.replace("-s ", "-s --cert $COORD_CERT --key $COORD_KEY "))
    first.run('until [ "$(coord member list | grep -c https://10.0.0.*https://10.0.0.)" = 3 ]; do sleep 0.2; done')
    assert all("config.url.unserved" not in host.log for host in hosts)
    for host in hosts:
        host.run("until ls /var/lib/coord-backups/*.snapshot; do sleep 0.2; done")


def operate(page: Page, hosts: list[Host]) -> None:
    first, _, last = hosts
    (restart,) = page[RESTART]
    last.run(restart.replace("curl -fsk", "curl -fsk --cert /etc/coord/n1.crt --key /etc/coord/n1.key"))
    assert "0 keys were written" in first.run(*page["Copy keys as text"])
    (make_space,) = page["Handle a full store or disk"]
    assert "compacted revision" in first.run(make_space)
    last.run(*page["Disks"])
    assert not any((last.root / "var/lib/coord").iterdir())


def add_users(operations: Page, page: Page, host: Host) -> None:
    assert "Authentication Enabled" in host.run(operations[BY_HAND][-1])
    assert "Old password ended" in host.run(*page["Passwords and tokens"])
    assert host.run("COORD_USER= coord endpoint health").count("is healthy") == 3


def back_up(page: Page, hosts: list[Host]) -> None:
    first, *others = hosts
    assert "Snapshot saved" in first.run(*page["Make a backup"])
    first.run("coord del greeting")
    # The other blocks are for hosts from `coord init`: see tests/systemd.
    (_, stop, _) = page["Restore a backup"]
    (restore, recover, join) = page["Restore or recover by hand"]

    def empty(host: Host) -> None:
        host.run(stop.replace("/var/lib/coord/", "/srv/coord/") if host is hosts[-1] else stop)

    for host in hosts:
        empty(host)
    first.run(restore + join)
    on_all(others, join)
    # Without a quorum, a node answers at once only to a password that it has seen.
    assert first.run("coord get greeting --endpoints=10.0.0.1:7379") == "greeting\nhello\n"

    for host in others:
        host.kill()
    # Three nodes, of which one lives, and no quorum.
    told = first.run("coord endpoint status --cluster --dial-timeout=1s -w jsonl || true")
    assert told.count('"raft_term"') == 1
    first.run("systemctl stop coord\n" + recover.replace("coord recover", "coord recover --show"))
    first.run(recover.replace("coord recover", "coord recover --yes") + join)
    for host in others:
        empty(host)
    on_all(others, join)
    assert others[0].run("coord get greeting --endpoints=10.0.0.2:7379") == "greeting\nhello\n"


@pytest.mark.slow
@pytest.mark.nightly
def test_the_runbooks_work_one_after_the_other(hosts: list[Host]) -> None:
    pages = [Page(f"{name}.md") for name in ("operations", "members", "tls", "users", "backups")]
    operations, members, _, users, backups = pages
    set_up(operations, hosts)
    assert hosts[0].run(*members["Replace a dead member"]).count("is healthy") == 3
    operate(operations, hosts)
    add_users(operations, users, hosts[0])
    hosts[1].run(*operations[RESTART])
    back_up(backups, hosts)
    assert [page.left for page in pages] == [set()] * len(pages), "a section with commands was not run"
