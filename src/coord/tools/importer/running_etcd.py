"""What `coord import` does with a running etcd: it mirrors all keys, and takes the rest at the switch."""

from __future__ import annotations

import tempfile
from functools import partial

from coord.errors import PermissionDenied
from coord.etcd.files.bolt_reader import open_bolt
from coord.etcd.files.from_etcd import EtcdView
from coord.mvcc.auth.rows import StoredAuth
from coord.tools.errors import CommandError, telling
from coord.tools.importer.atomic_mirror import WholeMirror
from coord.tools.importer.etcd_snapshot import compare_counts, tell_of_auth
from coord.tools.importer.keys import Done, Leases
from coord.tools.importer.users import bring_users
from coord.tools.mirror.cluster import Cluster, Json, Trouble
from coord.tools.mirror.cutover import finish, leased, ttl_s_of


def call_as_root(cluster: Cluster, path: str) -> Json:
    """Ask what only root may. A refusal says so, because no permission on keys would help."""
    try:
        return cluster.ask(path, {})
    except Trouble as trouble:
        if isinstance(trouble.__cause__, PermissionDenied):
            hint = f"an import needs a --{cluster.flag_prefix}user with the role root"
            raise CommandError(trouble.text, hint=hint) from None
        raise


def read_auth(source: Cluster) -> StoredAuth:
    """Return the users and roles of a cluster. Only its snapshot has the hashes of the passwords."""
    if not call_as_root(source, "auth/user/list").get("users") and not source.ask("auth/role/list", {}).get("roles"):
        return StoredAuth()
    # The file has no name, so that no kill leaves the secrets on the disk.
    with telling(), tempfile.TemporaryFile() as file:
        file.writelines(source.snapshot())
        file.flush()
        bolt = open_bolt(file, "the snapshot of the source")
        if bolt is None:
            raise CommandError("the source has sent no snapshot of etcd")
        bolt.check()
        return EtcdView(bolt, 1).auth()


def cut_over(mirror: WholeMirror, auth: StoredAuth) -> tuple[int, Done]:
    """Copy all that is missing, and compare both sides. Return the revision of the source, and the result."""
    done = Done(is_trial=False)
    ended = finish(mirror, lambda: _end(mirror, auth, done))
    done.words.append(f"Both sides have the same keys and values, at the source's revision {ended.revision}.")
    if not compare_counts(mirror.client, done, "source", ended.keys, ended.leases, auth):
        done.words.append("Leases have ended since, or somebody has deleted here.")
    tell_of_auth(mirror.client, done, auth)
    done.words.append("The import has ended. Start your programs with the endpoints of coord.")
    return ended.revision, done


def _end(mirror: WholeMirror, auth: StoredAuth, done: Done) -> int:
    """Bring users, roles and leases, and delete the mark, all or nothing. Return the number of leases.

    Users come only now, because an import never takes a right or a password away that the source has dropped since.
    """
    with mirror.batch() as changes:
        leases = Leases(changes, partial(ttl_s_of, mirror.source), set())
        bring_users(mirror.client, changes, auth, done, is_trial=False)
        for key, value, lease in leased(mirror):
            leases.need(lease)
            changes.put((key, value, lease))
        for found in mirror.source.ask("lease/leases", {}).get("leases", ()):
            leases.need(int(found["ID"]))
        # The next command waits for this batch while it finds the mark.
        changes.store()
        changes.delete(mirror.route.mark)
    return len(leases.existing)
