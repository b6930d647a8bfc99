"""The cluster version from which on each format may be written.

A release reads the formats of all cluster versions from `OLDEST` to `NEWEST`, and writes those of its cluster's
version. The cluster version rises only when all members know the next one. Until then, any node can go back to the
release before. `docs/internals/upgrades.md` says how to add a feature.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from attrs import frozen

OLDEST: Final = 1
NEWEST: Final = 6

RELEASES: Final[Mapping[int, str]] = {1: "0.1", 2: "0.2", 3: "0.3", 4: "0.5", 5: "0.6", 6: "0.7"}
"""For each cluster version, the first release that knows it. A release without new formats, such as 0.4, has no row."""


@frozen
class Feature:
    """A change of the formats. `since` is the lowest cluster version at which it may be written.

    Releases that do not know a feature of version 1 ignore it. `formats` names the changed formats as in
    `tests/protocol/formats.txt`.
    """

    name: str
    since: int
    formats: tuple[str, ...] = ()

    def is_on(self, cluster_version: int) -> bool:
        """Return True if the feature may be written."""
        return cluster_version >= self.since


FIRST_RELEASE: Final = Feature("first-release", 1)
HELLO_EXTENSIONS: Final = Feature(
    "more-at-hello",
    1,
    (
        "peer.cddl hello",
        "peer.cddl welcome",
        "peer.cddl claimant",
        "peer.cddl knowledge",
        "peer.cddl release",
    ),
)
PEER_HISTORY: Final = Feature("remembered-past", 1, ("file past at 1",))
TERMS_AT_HELLO: Final = Feature("terms-at-hello", 1, ("peer.cddl knowledge", "peer.cddl refusal", "file past at 1"))
PROGRESS_OF_ALL: Final = Feature("progress-of-all-watches", 1, ("coord.cddl progress",))
CLUSTER_VERSION: Final = Feature(
    "cluster-version",
    1,
    (
        "coord.cddl cluster-version",
        "coord.cddl cluster-version-result",
        "coord.cddl result",
        "coord.cddl status-result",
        "coord.cddl version-header",
    ),
)
HASH_CHECK: Final = Feature("state-check", 1, ("coord.cddl mark-header", "peer.cddl message", "peer.cddl state-report"))
NAMED_RELEASE: Final = Feature("directory-names-its-release", 2, ("file identity at 2",))
BACKUPS: Final = Feature("backups", 1, ("coord.cddl result", "coord.cddl snapshot", "coord.cddl snapshot-result"))
USERS: Final = Feature(
    "users-and-roles",
    2,
    (
        "coord.cddl arguments",
        "coord.cddl auth-status-result",
        "coord.cddl auth-enable",
        "coord.cddl authenticate",
        "coord.cddl authenticate-result",
        "coord.cddl op-code",
        "coord.cddl password-hash",
        "coord.cddl password-hash-result",
        "coord.cddl permission",
        "coord.cddl result",
        "coord.cddl role-get-result",
        "coord.cddl role-grant",
        "coord.cddl role-name",
        "coord.cddl role-revoke",
        "coord.cddl settled",
        "coord.cddl user-hash",
        "coord.cddl user-name",
        "coord.cddl user-role",
        "coord.cddl name-list-result",
        "file store auth",
    ),
)
OLD_PASSWORDS: Final = Feature("old-passwords", 2, ("coord.cddl arguments", "coord.cddl user-password"))
CLIENT_LISTS: Final = Feature(
    "client-lists",
    1,
    ("coord.cddl client", "coord.cddl client-list", "coord.cddl client-list-result", "coord.cddl result"),
)
CALLS_OF_USERS: Final = Feature("calls-name-their-user", 1, ("peer.cddl call",))
TIMES: Final = Feature(
    "entries-name-their-time", 1, ("coord.cddl writes-header", "coord.cddl lease-header", "coord.cddl time-ms")
)
ARCHIVE: Final = Feature("archive-of-the-log", 1, ("file archive",))
BACKUPS_FOR_ETCD: Final = Feature("backups-for-etcd", 1, ("coord.cddl snapshot",))
BACKUP_TURNS: Final = Feature("backups-in-turns", 2, ("peer.cddl backup-claim", "peer.cddl message"))
BACKUP_AGE: Final = Feature("age-of-the-backup", 1, ("coord.cddl status-result",))
PLAIN_LINKS: Final = Feature("count-of-plain-links", 1, ("coord.cddl status-result",))
MEMBER_STATE: Final = Feature("state-of-a-member", 1, ("coord.cddl status-result",))
IMPORTS: Final = Feature(
    "whole-imports",
    2,
    (
        "coord.cddl arguments",
        "coord.cddl import-commit",
        "coord.cddl import-commit-result",
        "coord.cddl import-part",
        "coord.cddl import-step-body",
        "coord.cddl op-code",
        "coord.cddl result",
        "file store imports",
    ),
)
AUTH_RESET: Final = Feature("auth-reset", 3, ("coord.cddl version-header",))
GIVEN_PEER_URLS: Final = Feature("given-peer-urls", 3, ("coord.cddl member",))
RANGE_PAGES: Final = Feature(
    "range-pages", 1, ("coord.cddl range-page", "coord.cddl range-page-result", "coord.cddl result")
)
LEADER_NOTICES: Final = Feature("leader-notices", 1, ("coord.cddl leader-notice", "coord.cddl server-message"))
LOCK_WAITS: Final = Feature(
    "lock-waits",
    1,
    (
        "coord.cddl lock-kind",
        "coord.cddl lock-wait",
        "coord.cddl lock-wait-result",
        "coord.cddl put-wait",
        "coord.cddl result",
        "coord.cddl server-hello",
        "coord.cddl writes",
    ),
)
LARGE_WRITES: Final = Feature("large-writes", 3)
CLIENTS_AND_SPACE: Final = Feature(
    "clients-and-space",
    1,
    (
        "coord.cddl connection",
        "coord.cddl connections",
        "coord.cddl connections-result",
        "coord.cddl disk-usage",
        "coord.cddl disk-usage-result",
        "coord.cddl key-list",
        "coord.cddl key-list-result",
        "coord.cddl listed",
        "coord.cddl result",
        "coord.cddl usage",
    ),
)
OVERVIEW: Final = Feature(
    "overview",
    1,
    (
        "coord.cddl member-overview",
        "coord.cddl member-report",
        "coord.cddl member-report-result",
        "coord.cddl overview",
        "coord.cddl overview-result",
        "coord.cddl result",
        "coord.cddl series",
    ),
)
RECENT_EVENTS: Final = Feature(
    "recent-events", 1, ("coord.cddl recent-events", "coord.cddl recent-events-result", "coord.cddl result")
)
INCIDENTS: Final = Feature(
    "incidents",
    1,
    (
        "coord.cddl evidence",
        "coord.cddl incident",
        "coord.cddl incidents",
        "coord.cddl incidents-result",
        "coord.cddl result",
    ),
)
LOCK_LISTS: Final = Feature(
    "lock-lists",
    1,
    (
        "coord.cddl contender",
        "coord.cddl holder",
        "coord.cddl lease-status",
        "coord.cddl lock",
        "coord.cddl locks",
        "coord.cddl locks-result",
        "coord.cddl result",
        "coord.cddl service",
        "coord.cddl services",
        "coord.cddl services-result",
    ),
)
LEASE_HOLDERS: Final = Feature("lease-holders", 3, ("coord.cddl lease-time-to-live-result", "coord.cddl settled"))
PAST: Final = Feature(
    "past-of-keys",
    1,
    (
        "coord.cddl diff",
        "coord.cddl diff-result",
        "coord.cddl history",
        "coord.cddl history-result",
        "coord.cddl result",
        "coord.cddl revision-at",
        "coord.cddl revision-at-result",
    ),
)
REVISION_TIMES: Final = Feature("times-of-revisions", 3, ("file store times",))
REVERTS: Final = Feature("reverts", 3, ("coord.cddl arguments", "coord.cddl op-code", "coord.cddl revert"))
PEER_CHECKSUMS: Final = Feature(
    "peer-checksums", 1, ("peer.cddl checksum", "peer.cddl hello", "peer.cddl messages", "peer.cddl welcome")
)
NESTED_LOCKS: Final = Feature("nested-locks", 1, ("coord.cddl contender",))
INCIDENT_GAPS: Final = Feature("gaps-and-changes", 1, ("coord.cddl incidents-result",))
OWN_INCIDENTS: Final = Feature("own-incidents", 1, ("coord.cddl incidents",))
SUCCESSORS: Final = Feature(
    "successors",
    1,
    (
        "coord.cddl server-hello",
        "file lineage at 1",
        "peer.cddl refusal",
        "peer.cddl replacement",
        "peer.cddl standing",
        "peer.cddl welcome",
    ),
)
SHARED_TOKENS: Final = Feature("shared-tokens", 1, ("coord.cddl tokens-used",))
FLUSH_TIMES: Final = Feature("flush-times", 1, ("coord.cddl member-report-result",))
MEMBERS_NOTICES: Final = Feature("members-notices", 1, ("coord.cddl members-notice", "coord.cddl server-message"))
ALLOWANCE: Final = Feature("allowance-of-a-full-store", 4)
REGISTERED_KEYS: Final = Feature(
    "registered-keys",
    4,
    (
        "coord.cddl arguments",
        "coord.cddl key-status",
        "coord.cddl key-status-result",
        "coord.cddl member",
        "coord.cddl member-key",
        "coord.cddl members-body",
        "coord.cddl op-code",
        "coord.cddl require-keys",
        "coord.cddl result",
        "coord.cddl user-key",
        "peer.cddl member",
    ),
)
MEMBER_KEYS: Final = Feature("member-keys", 4, ("peer.cddl member-keys", "peer.cddl welcome"))
ISSUED_TOKENS: Final = Feature(
    "issued-tokens",
    4,
    ("coord.cddl issued-header", "coord.cddl key-header", "coord.cddl issued-token", "coord.cddl tokens-used"),
)
CA_ROTATION: Final = Feature(
    "ca-rotation",
    4,
    (
        "coord.cddl ca-status",
        "coord.cddl ca-status-result",
        "coord.cddl ca-step",
        "coord.cddl member-ca",
        "coord.cddl member-ca-result",
        "coord.cddl result",
    ),
)
QUOTAS: Final = Feature(
    "quotas",
    4,
    (
        "coord.cddl arguments",
        "coord.cddl count-header",
        "coord.cddl op-code",
        "coord.cddl quota",
        "coord.cddl quota-list",
        "coord.cddl quota-list-result",
        "coord.cddl quota-set",
        "coord.cddl result",
        "file store quotas",
    ),
)
USER_LIMITS: Final = Feature(
    "limits-of-users",
    4,
    (
        "coord.cddl arguments",
        "coord.cddl client-close",
        "coord.cddl client-close-result",
        "coord.cddl limit-use",
        "coord.cddl limit-use-result",
        "coord.cddl op-code",
        "coord.cddl result",
        "coord.cddl user-leases-result",
        "coord.cddl user-limit",
    ),
)
SESSION_OWNERS: Final = Feature("owners-of-sessions", 4)
USED_SUCCESSORS: Final = Feature(
    "used-successors",
    1,
    ("coord.cddl server-hello", "file lineage at 1", "peer.cddl replacement", "peer.cddl standing"),
)
ROUND_TRIPS: Final = Feature(
    "round-trips", 1, ("coord.cddl member-overview", "coord.cddl member-report-result", "peer.cddl campaign-now")
)
RECEIVING_NOTICES: Final = Feature("receiving-notices", 1, ("coord.cddl receiving-notice", "coord.cddl server-message"))
USER_DETAILS: Final = Feature("user-details", 1, ("coord.cddl result", "coord.cddl user-details-result"))
REVISION_FLOORS: Final = Feature("revision-floors", 5, ("coord.cddl floor-header",))
RESTORE_TIMES: Final = Feature("times-of-restores", 6, ("coord.cddl floor-header", "file store meta"))
NOTED_RESTORES: Final = Feature("noted-restores", 1, ("coord.cddl locks-result", "file lineage at 1"))
LASTING_BYTES: Final = Feature("allowance-of-lasting-bytes", 5)
SPARED_LEASES: Final = Feature(
    "imports-spare-leases",
    5,
    (
        "coord.cddl arguments",
        "coord.cddl import-spare",
        "coord.cddl import-spare-result",
        "coord.cddl op-code",
        "coord.cddl result",
        "file store imports",
    ),
)
KEPT_LEASES: Final = Feature("contenders-keep-their-leases", 6)
SPILLED_KINDS: Final = Feature("spilled-kinds-of-locks", 6, ("file store kinds",))

FEATURES: Final = (
    FIRST_RELEASE,
    HELLO_EXTENSIONS,
    PEER_HISTORY,
    TERMS_AT_HELLO,
    PROGRESS_OF_ALL,
    CLUSTER_VERSION,
    HASH_CHECK,
    NAMED_RELEASE,
    BACKUPS,
    USERS,
    OLD_PASSWORDS,
    CLIENT_LISTS,
    CALLS_OF_USERS,
    TIMES,
    ARCHIVE,
    BACKUPS_FOR_ETCD,
    BACKUP_TURNS,
    BACKUP_AGE,
    PLAIN_LINKS,
    IMPORTS,
    AUTH_RESET,
    GIVEN_PEER_URLS,
    LARGE_WRITES,
    RANGE_PAGES,
    LOCK_WAITS,
    LOCK_LISTS,
    LEASE_HOLDERS,
    INCIDENTS,
    RECENT_EVENTS,
    OVERVIEW,
    CLIENTS_AND_SPACE,
    PAST,
    REVISION_TIMES,
    REVERTS,
    PEER_CHECKSUMS,
    NESTED_LOCKS,
    LEADER_NOTICES,
    INCIDENT_GAPS,
    OWN_INCIDENTS,
    SUCCESSORS,
    FLUSH_TIMES,
    SHARED_TOKENS,
    ISSUED_TOKENS,
    MEMBERS_NOTICES,
    ALLOWANCE,
    QUOTAS,
    USER_LIMITS,
    SESSION_OWNERS,
    REGISTERED_KEYS,
    MEMBER_KEYS,
    CA_ROTATION,
    MEMBER_STATE,
    USED_SUCCESSORS,
    REVISION_FLOORS,
    ROUND_TRIPS,
    RECEIVING_NOTICES,
    LASTING_BYTES,
    USER_DETAILS,
    SPARED_LEASES,
    RESTORE_TIMES,
    NOTED_RESTORES,
    KEPT_LEASES,
    SPILLED_KINDS,
)


def why_unreadable(needs: int, release: str, oldest: int = OLDEST, newest: int = NEWEST) -> str:
    """Return why this release cannot read a data directory that needs a cluster version, or an empty string.

    `release` is the one that the directory names.
    """
    if needs > newest:
        return f"it needs coord {release} or later: start that on it, or go back with 'coord upgrade lower' first"
    if needs < oldest:
        between = RELEASES[oldest]
        return f"it is of coord {release}: start coord {between} on it first, and finish that upgrade"
    return ""
