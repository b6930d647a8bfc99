"""What `coord export` and `coord import` do with snapshot files of etcd."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from coord.client.sync.client import BlockingClient
from coord.etcd.files.bolt_reader import open_bolt
from coord.etcd.files.from_etcd import EtcdView, live_keys
from coord.mvcc.auth.rows import StoredAuth
from coord.tools.errors import EXIT_INPUT, CommandError
from coord.tools.importer.batch import batch
from coord.tools.importer.keys import Done, Leases, bring, count, existing_keys
from coord.tools.importer.users import bring_users


def import_etcd(name: str, connect: Callable[[], AbstractContextManager[BlockingClient]], is_trial: bool) -> Done:
    """Bring all that a file of etcd has into a running cluster. Nothing is written before the file is checked."""
    with Path(name).open("rb") as file:
        bolt = open_bolt(file, name)
        if bolt is None:
            raise CommandError(
                f"{name} is neither text nor a snapshot of etcd: nothing was written",
                status=EXIT_INPUT,
                hint="a file of 'coord snapshot save' makes a new cluster: coord snapshot restore",
            )
        bolt.check()
        view = EtcdView(bolt, 1)
        auth, leases = view.auth(), dict(view.leases())
        with connect() as client:
            with batch(client) as changes:
                missing = Leases(changes, leases.__getitem__, set(client.leases() if leases else ()))
                done = bring(client, changes, live_keys(bolt), is_trial, missing, existing_keys(client))
                # Also those without keys. A session that holds no lock at the moment has such a lease.
                for lease in () if is_trial else leases:
                    missing.need(lease)
                bring_users(client, changes, auth, done, is_trial)
            if not is_trial and not compare_counts(client, done, "file", done.changes + done.same, len(leases), auth):
                raise CommandError(f"{done.words[-1]} Leases have ended, or somebody deletes meanwhile: import again")
            tell_of_auth(client, done, auth)
    return done


def compare_counts(client: BlockingClient, done: Done, origin: str, keys: int, leases: int, auth: StoredAuth) -> bool:
    """Tell in `done` what the `origin` of an import and the cluster have. Return False if the cluster has less."""
    there = {"keys": keys, "leases": leases, "users": len(auth.users), "roles": len(auth.roles)}
    here = {"keys": count(client), "leases": len(client.leases()) if leases else 0, "users": 0, "roles": 0}
    if auth.users or auth.roles:
        here |= {"users": len(client.user_list().names), "roles": len(client.role_list().names)}
    done.counts = {origin: there, "cluster": here}
    told = [", ".join(f"{number} {what}" for what, number in counts.items()) for counts in (there, here)]
    done.words.append(f"The {origin} has {told[0]}. The cluster now has {told[1]}.")
    return all(here[what] >= number for what, number in there.items())


def tell_of_auth(client: BlockingClient, done: Done, auth: StoredAuth) -> None:
    """Warn in `done` if everybody can read here what only users could read there."""
    if auth.is_enabled and not client.auth_status().enabled:
        done.words.append("That etcd lets only users in. To do the same here: coord auth enable")
