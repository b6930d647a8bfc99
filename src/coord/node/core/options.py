"""The options of a node, and its environment."""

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
from coord.protocol.release import OWN, Release
from coord.raft.types import Configuration
from coord.store.data_directory import DataDirectory
from coord.store.snapshot.jobs import Translate

TICKS_PER_HEARTBEAT = 5
"""Raft's ticks are short, because the fast elections of voters are two of them apart (S10)."""
_FRAME_BITS = 40


@frozen
class Options:
    """The settings of a node. Names are those of the flags, with the unit at the end."""

    name: str
    member_id: int
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    members: tuple[Member, ...] = field()
    """The initial cluster, this member included. May be empty for a member that joined an existing one."""
    incarnation: int = 1
    boot: int = 1
    nonce: int = 1
    """These three name one start of one data directory (S1)."""
    listing: Listing = field(factory=Listing)
    listen_urls: tuple[str, ...] = ()
    """Where this node listens for members. Another member's log names these URLs if this one looks like a clone."""
    bootstrap_id: int = 0
    """Equal for members with the same flags. 0 for a member that joined an existing cluster."""
    is_joining: bool = False
    """It joined an existing cluster, and is blank until its incarnation is published (S1)."""
    auto_rejoin: bool = False
    """As the leader, it replaces a member that answers with an empty data directory."""
    heartbeat_s: float = 0.1
    election_s: float = 1.0
    suspicion_s: float = field()
    request_timeout_s: float = Factory(lambda options: 5.0 + 2 * options.peer_timeouts.slack_s, takes_self=True)
    """For a request that names none. A write through a follower takes two round trips."""
    max_request_bytes: int = 1536 * 1024
    max_txn_ops: int = 128
    quota_bytes: int = 2 * 1024**3
    compaction_mode: str = "periodic"
    compacts_before_quota: bool = False
    compaction_retention: float = 0.0
    snapshot_count: int = 10_000
    catch_up_entries: int = CATCH_UP_ENTRIES
    catch_up_entries_max: int = CATCH_UP_ENTRIES_MAX
    """How many log entries stay in memory for members that lag behind, and at most for one that is being served."""
    client_records_max: int = CLIENT_RECORDS_MAX
    progress_interval_s: float = WATCH_PROGRESS_INTERVAL_S_DEFAULT
    release: Release = OWN
    needs: int = 1
    """The cluster version that the data directory needs."""
    finish_upgrade_after_s: float = FINISH_UPGRADE_AFTER_S_DEFAULT
    has_peer_tls: bool = False
    """Peer links need a certificate of the cluster's CA."""
    key: bytes = b""
    """That of this host, as in `Member.key`. Only a node with `HostFiles` has one."""
    member_keys: MemberKeys | None = None
    """What `HostFiles.member_keys` had at the start."""
    seed_urls: tuple[str, ...] = ()
    """Where to ask for members that are not at their peer URLs, from `coord renumber --member`."""
    token_life_s: float = TOKEN_TTL_S_DEFAULT
    """How long a login lasts for connections that begin later."""
    is_audited: bool = False
    """Each change of a client is logged."""
    is_audit_strict: bool = False
    """Writes are refused while the log takes no lines."""
    records_authors: bool = True
    founds_newest: bool = False
    """A new cluster begins with the newest cluster version that the members know who run by then."""
    hash_check_interval_s: float = HASH_CHECK_INTERVAL_S_DEFAULT
    """Time between hash checks. With 0, only when a member has come back."""

    backup_directory: Path | None = None
    """Where this member writes scheduled backups, if it does."""
    backup_interval_s: float = BACKUP_INTERVAL_S_DEFAULT
    backups_kept: int = BACKUPS_KEPT_DEFAULT
    archive: Path | None = None
    """The directory for copies of the log."""

    @suspicion_s.default
    def _default_suspicion(self) -> float:
        return SUSPICION_S_DEFAULT if self.election_s <= 1.0 else self.election_s

    @members.default
    def _alone(self) -> tuple[Member, ...]:
        return (Member(self.member_id, self.name, self.peer_urls, self.client_urls),)

    @property
    def initial_configuration(self) -> Configuration | None:
        """Who votes before there is a cluster. None for a member that joined one."""
        if self.is_joining:
            return None
        return Configuration(frozenset(member.id for member in self.members))

    @property
    def first_number(self) -> int:
        """Frames, ReadIndex rounds and calls get numbers above this. So none is used again after a restart."""
        return self.boot << _FRAME_BITS

    @property
    def peer_timeouts(self) -> PeerTimeouts:
        """How long to wait for other members."""
        return PeerTimeouts(self.heartbeat_s, self.election_s)

    @property
    def lease_ttl_s_min(self) -> int:
        """The lower bound of etcd: a lease must outlive one election, or every change of leaders would end it."""
        return -int(-1.5 * self.election_s // 1)

    @property
    def tick_s(self) -> float:
        """The length of Raft's tick."""
        return self.heartbeat_s / TICKS_PER_HEARTBEAT


@frozen
class Environment:
    """All that a simulator replaces (law 10): clock, randomness, threads, network, disk, log and metrics."""

    clock: Callable[[], float]
    new_id: Callable[[], int]
    """Draws from 1 … 2⁶³−1."""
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
    """For timeouts and backoff. What must not be guessed comes from `new_id`."""
    count_requests: Callable[[], int]
    count_plain_links: Callable[[], int]
    are_buffers_tight: Callable[[], bool]
    """Returns True while the buffers of all clients have no capacity for a large reply."""
    observe_sync: Callable[[float], None]
    observe_commit: Callable[[float], None]
    login_worker: Worker
    """Hashes passwords."""
    archive_worker: Worker
    """Writes the archive. Its disk may hang, so it should do nothing else."""
    write_for_etcd: Translate | None
    """Makes backups that etcd can restore."""
    backup_worker: Worker
    """Writes backups by schedule, perhaps to a slow or dead network disk."""
    directory_worker: Worker
    """Writes what the data directory remembers of other members. New links wait for it, so it has no long jobs."""
    authors: Path
    """The file with the record of authors."""
    author_worker: Worker
    """Writes and searches that file. Nothing else waits for it."""
    is_log_stuck: Callable[[], bool]
    explain_stall: Callable[[float], dict[str, object]]
    """See `StallCauses.explain`."""
    wall_clock: Callable[[], float]
    due_pause_s: Callable[[], float]
    """How long to pause after a slice of long work on the loop: see `Throttle`."""
    cpu_usage: Callable[[], float]
    """How much of the CPU time that the node can have it has used lately: see `CpuUsage`."""
