"""Defines a node's settings (`Options`), and its access to clock, disk, network and threads (`Environment`)."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

from attrs import Factory, field, frozen

from coord.disk import Disk
from coord.limits import (
    BACKUP_INTERVAL_S_DEFAULT,
    BACKUPS_KEPT_DEFAULT,
    CATCH_UP_ENTRIES,
    CATCH_UP_ENTRIES_MAX,
    CLIENT_RECORDS_MAX,
    FINISH_UPGRADE_AFTER_S_DEFAULT,
    HASH_CHECK_INTERVAL_S_DEFAULT,
    SUSPICION_S_DEFAULT,
    TOKEN_TTL_S_DEFAULT,
    WATCH_PROGRESS_INTERVAL_S_DEFAULT,
)
from coord.node.core.listing import Listing
from coord.node.core.ports import Network, Worker
from coord.node.core.timeouts import PeerTimeouts
from coord.observe.log import Log
from coord.protocol.entries import Member
from coord.protocol.peer.member_keys import MemberKeys
from coord.protocol.peer.release import OWN, Release
from coord.raft.types import Configuration
from coord.store.data_directory import DataDirectory
from coord.store.snapshot.jobs import Translate

TICKS_PER_HEARTBEAT = 5
"""A Raft tick is a fraction of the heartbeat interval, because it has to time fast elections.

In a fast election, the voters campaign one after another, two ticks apart (S10)."""
_FRAME_BITS = 40


@frozen
class Options:
    """The settings of a node. They are named after the command-line flags, with the unit as a suffix."""

    name: str
    member_id: int
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    members: tuple[Member, ...] = field()
    """The initial cluster, this member included. May be empty for a member that joined an existing one."""
    incarnation: int = 1
    boot: int = 1
    nonce: int = 1
    """Together, `incarnation`, `boot` and `nonce` identify one start of one data directory (S1)."""
    listing: Listing = field(factory=Listing)
    listen_urls: tuple[str, ...] = ()
    """Where this node listens for other members. They log these URLs if this node appears to be a clone."""
    bootstrap_id: int = 0
    """A hash that is equal for members that bootstrap with the same flags. 0 if this member joined a cluster."""
    is_joining: bool = False
    """True if this member joined an existing cluster.

    Its vote does not count until the Raft log records the id (incarnation) of its data directory (S1)."""
    auto_rejoin: bool = False
    """If True, this node, while it leads, replaces any member that comes back with an empty data directory."""
    heartbeat_s: float = 0.1
    election_s: float = 1.0
    suspicion_s: float = field()
    request_timeout_s: float = Factory(lambda options: 5.0 + 2 * options.peer_timeouts.slack_s, takes_self=True)
    """The timeout for requests that specify none. It allows for the two round trips of a write via a follower."""
    max_request_bytes: int = 1536 * 1024
    max_txn_ops: int = 128
    quota_bytes: int = 2 * 1024**3
    compaction_mode: str = "periodic"
    compacts_before_quota: bool = False
    compaction_retention: float = 0.0
    snapshot_count: int = 10_000
    catch_up_entries: int = CATCH_UP_ENTRIES
    catch_up_entries_max: int = CATCH_UP_ENTRIES_MAX
    """The most log entries that stay in memory for a lagging member that is actively catching up.

    `catch_up_entries` is the normal number that is kept for lagging members."""
    client_records_max: int = CLIENT_RECORDS_MAX
    progress_interval_s: float = WATCH_PROGRESS_INTERVAL_S_DEFAULT
    release: Release = OWN
    needs: int = 1
    """The cluster version that a release must support to read this data directory."""
    finish_upgrade_after_s: float = FINISH_UPGRADE_AFTER_S_DEFAULT
    has_peer_tls: bool = False
    """True if links between members require a certificate from the cluster's CA."""
    key: bytes = b""
    """The SHA-256 of this host's public TLS key. Empty unless the node uses `HostFiles`."""
    member_keys: MemberKeys | None = None
    """The members' registered keys, as `HostFiles.member_keys` had them when the node started."""
    seed_urls: tuple[str, ...] = ()
    """Extra URLs at which to look for members that have changed address. Set by `coord renumber --member`."""
    token_life_s: float = TOKEN_TTL_S_DEFAULT
    """How long an auth token remains valid after it was issued or last used."""
    is_audited: bool = False
    """If True, every change that a client makes is written to the audit log."""
    is_audit_strict: bool = False
    """If True, writes are refused while audit lines cannot be written to the log output."""
    records_authors: bool = True
    founds_newest: bool = False
    """If True, a new cluster starts at the newest cluster version that all its running members support."""
    hash_check_interval_s: float = HASH_CHECK_INTERVAL_S_DEFAULT
    """The time between regular corruption checks. With 0 there are none, but hashes are still compared after certain
    events, such as a member's restart."""

    backup_directory: Path | None = None
    """The directory in which this member writes scheduled backups, or None if it writes none."""
    backup_interval_s: float = BACKUP_INTERVAL_S_DEFAULT
    backups_kept: int = BACKUPS_KEPT_DEFAULT
    archive: Path | None = None
    """The directory in which copies of the Raft log are archived, or None for no archive."""

    @suspicion_s.default
    def _default_suspicion(self) -> float:
        return SUSPICION_S_DEFAULT if self.election_s <= 1.0 else self.election_s

    @members.default
    def _alone(self) -> tuple[Member, ...]:
        return (Member(self.member_id, self.name, self.peer_urls, self.client_urls),)

    @property
    def initial_configuration(self) -> Configuration | None:
        """The voters before the cluster is bootstrapped. None for a member that joined an existing cluster."""
        if self.is_joining:
            return None
        return Configuration(frozenset(member.id for member in self.members))

    @property
    def first_number(self) -> int:
        """The number above which this boot assigns ids to frames, ReadIndex rounds and calls to other members.

        It is derived from the boot counter, so that no id is reused after a restart.
        """
        return self.boot << _FRAME_BITS

    @property
    def peer_timeouts(self) -> PeerTimeouts:
        """How long to wait for other members."""
        return PeerTimeouts(self.heartbeat_s, self.election_s)

    @property
    def lease_ttl_s_min(self) -> int:
        """The minimum TTL of a lease, as in etcd. A lease must outlive an election, or each one would end it."""
        return -int(-1.5 * self.election_s // 1)

    @property
    def tick_s(self) -> float:
        """The length of Raft's tick."""
        return self.heartbeat_s / TICKS_PER_HEARTBEAT


@frozen
class Environment:
    """The node's access to the outside world, which a simulator replaces (law 10).

    This covers the clock, randomness, threads, network, disk, logging and metrics.
    """

    clock: Callable[[], float]
    new_id: Callable[[], int]
    """Returns a random id between 1 and 2⁶³−1."""
    log: Log
    log_worker: Worker
    store_worker: Worker
    prepare_worker: Worker
    snapshot_worker: Worker
    network: Network
    directory: DataDirectory
    disk: Disk
    snapshots: Path
    """The directory for snapshot files."""
    randomness: random.Random
    """The random generator for timeouts and backoff. Values that must be unguessable come from `new_id`."""
    count_requests: Callable[[], int]
    count_plain_links: Callable[[], int]
    are_buffers_tight: Callable[[], bool]
    """Returns True while the memory budget that all clients' buffers share has no room for a large reply."""
    observe_sync: Callable[[float], None]
    observe_commit: Callable[[float], None]
    login_worker: Worker
    """The worker thread that hashes passwords."""
    archive_worker: Worker
    """The worker thread that writes the log archive. That disk may hang, so the thread should have no other jobs."""
    write_for_etcd: Translate | None
    """Converts a backup into a snapshot file that etcd can restore."""
    backup_worker: Worker
    """The worker thread that writes scheduled backups, possibly to a slow or dead network disk."""
    directory_worker: Worker
    """The worker thread that saves what this node knows about other members to the data directory.

    New peer links wait for these writes, so the thread must not be given long jobs."""
    authors: Path
    """The file that records which client made each revision."""
    author_worker: Worker
    """The worker thread that writes and searches the file that records which client made each revision. No other work
    waits for this thread."""
    is_log_stuck: Callable[[], bool]
    explain_stall: Callable[[float], dict[str, object]]
    """Given the length of a stall that has just ended, returns log fields on its cause (`StallCauses.explain`)."""
    wall_clock: Callable[[], float]
    due_pause_s: Callable[[], float]
    """Returns how long a long-running job on the loop should pause after its latest slice. See `Throttle`."""
    cpu_usage: Callable[[], float]
    """Returns the fraction of its available CPU time that the node has recently used. See `CpuUsage`."""
