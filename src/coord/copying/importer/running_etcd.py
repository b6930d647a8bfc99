"""Imports from a running etcd: reads its users and roles, and performs the final cutover after mirroring its keys."""

from __future__ import annotations

import tempfile
from functools import partial

from coord.command_base.errors import CommandError, file_errors
from coord.command_base.progress import BYTES, Phase
from coord.copying.importer.atomic_mirror import AtomicImport, BatchFailed
from coord.copying.importer.etcd_snapshot import compare_counts
from coord.copying.importer.keys import ImportResult, LeaseGranter
from coord.copying.importer.users import import_users
from coord.copying.mirror.cutover import finish, leased, locks_left_alone, ttl_s_of
from coord.copying.mirror.engine import Mirror
from coord.copying.mirror.json_client import Cluster, Json, MirrorError
from coord.copying.mirror.retries import Retries
from coord.errors import PermissionDenied
from coord.etcd.files.bolt_reader import open_bolt
from coord.etcd.files.from_etcd import EtcdView
from coord.mvcc.auth.rows import StoredAuth


def call_as_root(cluster: Cluster, path: str) -> Json:
    """Make a request that needs the root role. If it is denied, say so, because no permission on keys would help."""
    try:
        return cluster.call(path, {})
    except MirrorError as error:
        if isinstance(error.__cause__, PermissionDenied):
            hint = f"an import needs a --{cluster.flag_prefix}user with the role root"
            raise CommandError(error.text, hint=hint) from None
        raise


def read_auth(source: Cluster, retries: Retries) -> StoredAuth:
    """Return the source's users and roles. They are read from a snapshot, because no API returns password hashes."""
    # The first request is not retried, because its failure most often means a wrong address.
    users = call_as_root(source, "auth/user/list").get("users")
    if not users and not retries.run(lambda: source.call("auth/role/list", {})).get("roles"):
        return StoredAuth()
    return retries.run(lambda: _auth_of_snapshot(source))


def _auth_of_snapshot(source: Cluster) -> StoredAuth:
    # Use an unnamed temporary file, so that the snapshot's secrets do not stay on disk if this process is killed.
    with file_errors(), tempfile.TemporaryFile() as file:
        phase = Phase("Reading users and roles", unit=BYTES).begin()
        for chunk in source.snapshot():
            phase.done += file.write(chunk)
        file.flush()
        bolt = open_bolt(file, "the snapshot of the source")
        if bolt is None:
            raise CommandError("the source sent data that is not an etcd snapshot")
        bolt.check()
        return EtcdView(bolt, 1).auth()


def cut_over(atomic: AtomicImport, mirror: Mirror, auth: StoredAuth) -> tuple[int, ImportResult]:
    """Copy all that is missing, and compare both sides. Return the revision of the source, and the result."""
    result = ImportResult(is_dry_run=False)

    def end() -> int:
        result.notes.clear()
        try:
            return _end(atomic, mirror, auth, result)
        except BatchFailed as error:
            # The import's final changes were not confirmed, but may still be applied. Do not retry: they delete the
            # checkpoint key that tracks the import, so a retry could not tell whether this command or another one had
            # finished the import.
            raise CommandError(error.text, hint=error.hint) from error

    ended = finish(mirror, end)
    result.notes.append(f"Both sides have the same keys and values, at the source's revision {ended.revision}.")
    result.notes += locks_left_alone(mirror)
    if not compare_counts(atomic.client, result, "source", ended.keys, ended.leases, auth):
        result.notes.append("Leases have expired since the import, or another client has deleted data in this cluster.")
    result.notes.append("The import is complete. Start your programs with the endpoints of coord.")
    return ended.revision, result


def _end(atomic: AtomicImport, mirror: Mirror, auth: StoredAuth, result: ImportResult) -> int:
    """Import users, roles and leases, and delete the checkpoint, all or nothing. Return the number of leases.

    Users are imported only at this last step, because an import never removes a permission or changes a password. An
    earlier copy would keep whatever the source has dropped since.
    """
    with atomic.batch(mirror) as changes:
        leases = LeaseGranter(changes, partial(ttl_s_of, mirror.source))
        import_users(atomic.client, changes, auth, result, is_dry_run=False)
        for key, value, lease in leased(mirror):
            leases.need(lease)
            changes.put((key, value, lease))
        for found in mirror.source.call("lease/leases", {}).get("leases", ()):
            leases.need(int(found["ID"]))
        # Upload everything else first, so that the checkpoint key, which records the import's progress, is deleted
        # last. As long as that key exists, a later command waits until these changes are applied.
        changes.store()
        changes.delete(mirror.mapping.checkpoint_key)
    return len(leases.granted)
