"""What `coord export` and `coord import` do with snapshot files of etcd."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from attrs import asdict

from coord.cli.commands.snapshot.download import fetch, new_file
from coord.cli.global_flags import Settings, show
from coord.cli.output.printer import Report
from coord.cli.output.rows import human_bytes
from coord.cli.signals import Interrupted, interruptible
from coord.client.sync.client import BlockingClient
from coord.disk import RealDisk, RealFile
from coord.errors import DamageError, NodeError
from coord.etcd.files.bolt_reader import open_bolt
from coord.etcd.files.from_etcd import Counts, EtcdSnapshot, EtcdView, joined, live_keys
from coord.etcd.files.to_etcd import write_etcd
from coord.mvcc.auth.rows import StoredAuth
from coord.mvcc.backend import Table
from coord.store.lmdb.engine import open_engine
from coord.store.snapshot.contents import Contents
from coord.store.snapshot.contents import inspect as inspect_snapshot
from coord.store.snapshot.file import Read
from coord.tools.errors import EXIT_INPUT, CommandError
from coord.tools.importer.batch import batch
from coord.tools.importer.keys import Done, Leases, bring, count, existing_keys
from coord.tools.importer.users import bring_users


def export_etcd(path: Path, settings: Settings) -> None:
    """Write the state of a cluster to a file that `etcdctl snapshot restore` takes."""
    printer = settings.printer("report")
    try:
        with interruptible(), _telling(), new_file(path) as file:
            contents, counts = write_etcd(
                joined(fetch(settings, is_local=False)), "the backup", RealFile(path, file.fileno())
            )
            size = os.fstat(file.fileno()).st_size
    except Interrupted:
        raise CommandError(f"interrupted: {path} was not written") from None
    revision = contents.meta.revision
    summary = {"file": str(path), "revision": revision, "totalKey": contents.keys, "totalSize": size}
    summary |= asdict(counts)
    words = [f"Saved at {path} for etcd: revision {revision}, {contents.keys} keys, {counts}, {human_bytes(size)}"]
    words += contents.notes
    show(printer.report(Report("export", (), (), summary, words)))


def import_etcd(name: str, settings: Settings, is_trial: bool) -> Done:
    """Bring all that a file of etcd has into a running cluster. Nothing is written before the file is checked."""
    with _telling(), Path(name).open("rb") as file:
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
        with settings.client(exactly_once=True) as client:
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


def read_etcd(file: BinaryIO, name: str, *, is_checked: bool) -> EtcdSnapshot | None:
    """Return how to read a file of etcd like a snapshot of coord, or None if it is another one."""
    bolt = open_bolt(file, name) if file.seekable() else None
    if bolt is None:
        return None
    if is_checked:
        bolt.check()
    return EtcdSnapshot(EtcdView(bolt, random.SystemRandom().randrange(1, 2**64)))


def inspect(read: Read, name: str) -> Contents:
    """Check a whole snapshot of coord or etcd, and return what it holds."""
    contents = inspect_snapshot(read, name)
    return read.with_own_size(contents) if isinstance(read, EtcdSnapshot) else contents


def compare(read: Read, path: Path) -> list[str]:
    """Compare a new data directory with the file of etcd that it was made from. Return what to tell about it."""
    if not isinstance(read, EtcdSnapshot):
        return []
    engine = open_engine(RealDisk(), path / "store")
    try:
        auth = StoredAuth()
        auth.load((key, row) for key, row in engine.rows(Table.AUTH).items())
        changes = sum(1 for _ in engine.scan(0, 1 << 95))
        found = Counts(changes, len(engine.rows(Table.LEASES)), len(auth.users), len(auth.roles))
    finally:
        engine.close()
    if found != read.view.counts:
        raise DamageError(f"{path} has {found}, but the file has {read.view.counts}: remove it, and restore again")
    return [f"It has all that etcd's file has: {found}."]


@contextmanager
def _telling() -> Iterator[None]:
    try:
        yield
    except NodeError as error:
        raise CommandError(str(error)) from error
