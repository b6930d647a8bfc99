"""Imports a snapshot file of etcd into a running cluster."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import BinaryIO

from coord.client.sync.client import BlockingClient
from coord.client.work_keys.catalog import Catalog
from coord.command_base.errors import EXIT_INPUT, CommandError, unprotected_copy
from coord.command_base.progress import Phase
from coord.copying.importer.batch import batch
from coord.copying.importer.keys import ImportResult, LeaseGranter, count, existing_keys, import_keys
from coord.copying.importer.users import import_users
from coord.etcd.files.bolt_reader import open_bolt
from coord.etcd.files.from_etcd import EtcdView, live_keys
from coord.mvcc.auth.rows import StoredAuth


def import_etcd(
    file: BinaryIO,
    name: str,
    connect: Callable[[], AbstractContextManager[BlockingClient]],
    is_dry_run: bool,
    spared_in: Callable[[BlockingClient], Catalog],
    *,
    is_insecure: bool,
) -> ImportResult:
    """Import the keys, leases, users and roles of an etcd snapshot. The file is checked before anything is written."""
    Phase("Verifying").begin()
    bolt = open_bolt(file, name)
    if bolt is None:
        raise CommandError(
            f"{name} is neither a text file nor an etcd snapshot: nothing was written",
            status=EXIT_INPUT,
            hint="a backup from 'coord snapshot save' can only start a new cluster, with 'coord snapshot restore'",
        )
    bolt.check()
    view = EtcdView(bolt, 1)
    auth = view.auth()
    leases = dict(view.leases())
    Phase("Connecting").begin()
    with connect() as client:
        check_protected(client, auth, is_insecure=is_insecure)
        with batch(client) as changes:
            missing = LeaseGranter(changes, leases.__getitem__, set(client.leases() if leases else ()))
            spared = spared_in(client)
            existing = existing_keys(client)
            result = import_keys(client, changes, live_keys(bolt), is_dry_run, spared, missing, existing)
            # Also grant the leases that have no keys, such as that of a session that holds no lock at the moment.
            for lease in () if is_dry_run else leases:
                missing.need(lease)
            import_users(client, changes, auth, result, is_dry_run)
        result.settle(changes)
        if not is_dry_run and not compare_counts(client, result, "file", result.keys, len(leases), auth):
            raise CommandError(
                f"{result.notes[-1]} Leases have expired, or another client is deleting data during the import: "
                "import again"
            )
    return result


def compare_counts(
    client: BlockingClient, result: ImportResult, origin: str, keys: int, leases: int, auth: StoredAuth
) -> bool:
    """Record the numbers of keys, leases, users and roles in the source and in the cluster in `result`.

    `origin` is the word for the source in the message. Returns False if the cluster has fewer of anything than
    expected.
    """
    there = {"keys": keys, "leases": leases, "users": len(auth.users), "roles": len(auth.roles)}
    here = {"keys": count(client), "leases": len(client.leases()) if leases else 0, "users": 0, "roles": 0}
    if auth.users or auth.roles:
        here |= {"users": len(client.user_list().names), "roles": len(client.role_list().names)}
    result.counts = {origin: there, "cluster": here}
    texts = [", ".join(f"{number} {what}" for what, number in counts.items()) for counts in (there, here)]
    result.notes.append(f"The {origin} has {texts[0]}. The cluster now has {texts[1]}.")
    # Do not expect the keys that the import deliberately skipped. They may have been deleted since, or never have
    # existed in this cluster.
    wanted = there | {"keys": keys - (result.keys - result.changes - result.same)}
    return all(here[what] >= number for what, number in wanted.items())


def check_protected(client: BlockingClient, auth: StoredAuth, *, is_insecure: bool) -> None:
    """Raise `CommandError` if the source etcd has authentication and the cluster does not, unless `is_insecure`."""
    if auth.is_enabled and not is_insecure and not client.auth_status().enabled:
        raise unprotected_copy()
