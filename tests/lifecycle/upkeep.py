"""What an operator does to the shop's cluster, by the manual's commands. No process of the shop restarts."""

from __future__ import annotations

import shutil
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPSConnection

import pytest

from tests.lifecycle.cluster import Member
from tests.lifecycle.shop import Shop
from tests.lifecycle.steps import no_failed_work


def upgrade(shop: Shop) -> None:
    """Upgrade the nodes from the last release.

    Users notice nothing.
    """
    with unnoticed(shop):
        for member in shop.cluster.members:
            member.node.stop()
            member.node.environ = {}
            member.node.start()
            member.wait_for("node.service.ready")
        shop.cluster.coord("upgrade finish")


def hosts(shop: Shop) -> None:
    """Replace all three hosts, one by one. Nobody refreshes the shop's profile meanwhile.

    Users notice nothing. No process restarts, and no lock is lost.
    """
    cluster = shop.cluster
    with unnoticed(shop):
        for old in list(cluster.members):
            cluster.join(cluster.members[-1].coord("invite").strip().splitlines()[-1])
            old.coord("leave --dir coord")
            old.node.wait()
            cluster.members.remove(old)
        shop.settle()
        refresh(shop, cluster.members[0])


def ca(shop: Shop) -> None:
    """Replace the CA.

    Users notice nothing. No process restarts, and no lock is lost.
    """
    member = shop.cluster.members[0]
    old = ssl.create_default_context(cafile=member.directory / "coord/ca.crt")
    with unnoticed(shop):
        member.coord("ca rotate")
        shop.coord(f"profile refresh {shop.profile}")
        shop.settle()
        member.coord("ca rotate --yes")
    with pytest.raises(ssl.SSLCertVerificationError):
        HTTPSConnection(member.address, shop.cluster.port, context=old).connect()


def password(shop: Shop) -> None:
    """Replace the shop's password.

    Users notice nothing. No process restarts, and no lock is lost.
    """
    old = shutil.copy(shop.profile, shop.directory / "old.toml")
    with unnoticed(shop):
        shop.cluster.coord(f"user passwd shop --save-profile {shop.profile}")
        shop.settle()
        shop.cluster.coord("user passwd shop --end-old")
    with pytest.raises(AssertionError, match="password"):
        shop.coord(f"get x --profile {old}")


def renumber(shop: Shop) -> None:
    """Give all hosts new addresses at once.

    Orders get status 503 until the shop's profile is refreshed.
    """
    first, *_ = members = shop.cluster.members
    for member in members:
        member.node.stop()
        member.address = shop.cluster.new_address()
    for member in members:
        other = "" if member is first else f"--member {first.address}"
        member.run_node(f"coord renumber --address {member.address} {other}")
    for member in members:
        member.wait_for("the cluster has its new address")
    refresh(shop, first)
    shop.excuse(503)


def recover(shop: Shop) -> None:
    """Lose two hosts, and go on from the third.

    Orders get status 503 until `coord recover` has run.
    """
    survivor, *lost = shop.cluster.members
    with pause_of_orders(shop):  # the survivor may lack the last entries
        for member in lost:
            member.node.kill()
    survivor.node.stop()
    survivor.run_node("coord recover --yes")
    shop.cluster.join_all(survivor)
    shop.excuse(503)


def restore(shop: Shop) -> None:
    """Lose all hosts, and go on from a backup and the saved CA.

    Orders get status 503 until the backup is restored, and the profile is refreshed.
    """
    first, *_ = members = shop.cluster.members
    saved = shop.directory / "saved"
    saved.mkdir()
    for name in ("ca.crt", "ca.key"):
        shutil.copy(first.directory / "coord" / name, saved)
    with pause_of_orders(shop):  # a restore loses what came after its backup
        first.coord(f"snapshot save {saved}/backup.snap")
        for member in members:
            member.node.kill()
    restored = Member(shop.cluster)
    restored.set_up(f"coord init --from {saved}/backup.snap --ca {saved}")
    restored.wait_for("coord join ")
    # The restored leases run out from now on. If the shop found the new cluster only after the other hosts had joined,
    # its instances could have expired by then, and nginx would briefly get an empty list.
    refresh(shop, restored)
    shop.cluster.join_all(restored)
    shop.excuse(503)


def refresh(shop: Shop, member: Member) -> None:
    """Refresh the shop's profile when none of its endpoints is left."""
    shop.coord(f"profile refresh {shop.profile} --endpoints {member.endpoint}")


@contextmanager
def pause_of_orders(shop: Shop) -> Iterator[None]:
    """Let no customer order during the block, which begins when all orders are shipped."""
    with shop.customers.paused():
        shop.wait_until_shipped()
        yield


@contextmanager
def unnoticed(shop: Shop) -> Iterator[None]:
    """Check that no request fails, no lock is lost, and gunicorn starts no worker."""

    def state() -> object:
        return shop.owners(), [host.web.log.count("Booting worker") for host in shop.hosts]

    before = state()
    with no_failed_work(shop), shop.client.session() as session, session.lock("upkeep") as lock:
        yield
        shop.settle()
        assert not lock.lost.is_set(), "the lock was lost"
    assert state() == before, "a warehouse has changed its owner, or a web worker has restarted"
