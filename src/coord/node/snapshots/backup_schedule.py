"""Makes this member's scheduled backups, and warns when the last good one is too old.

No failure here does harm to clients: the files are written on a thread of their own, and each error is a warning.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from attrs import define, field

from coord.disk import Disk, remedy_for
from coord.errors import DiskFullError, NodeError
from coord.node.core.context import Part
from coord.node.core.ports import Worker
from coord.protocol.features import BACKUP_TURNS
from coord.protocol.peer.messages import BackupClaim
from coord.store.snapshot.backup_files import Backup, BackupJob, Series, find_last

RETRY_S_MAX: Final = 600.0
"""The longest time between a failure and the next try."""
GRACE_S_MAX: Final = 3_600.0
"""The longest time by which a backup can be late without a warning."""
_SILENT_S_MAX: Final = 600.0
"""Without progress for this long, the others no longer wait for this member's backup. To copy a large store takes some
minutes."""


CLAIM_TTL_S: Final = 5.0
"""A claim counts for this long, and each member waits for as long before it begins."""


@define
class BackupTurns:
    """Lets members make their backups one after the other, without a leader.

    A member that wants to make one sends a claim to all others once a second, and still does while it makes it. It
    begins when it has waited for a moment, nobody else is making one, and no member with a lower id is waiting. Lost
    messages can let two members make one at once, which only costs time.
    """

    member: int
    _since: float | None = None
    """Since when this member waits."""
    _claims: dict[int, tuple[float, bool]] = field(factory=dict)
    """When a member was last heard, and whether it was making a backup."""

    def on_claim(self, member: int, now: float, *, is_under_way: bool) -> None:
        """Learn what another member claims."""
        self._claims[member] = now, is_under_way

    def may_begin(self, now: float, *, is_alone: bool) -> bool:
        """Wait for the turn of this member, and return whether it has come."""
        if self._since is None:
            self._since = now
        self._claims = {member: claim for member, claim in self._claims.items() if now - claim[0] < CLAIM_TTL_S}
        if any(is_under_way or member < self.member for member, (_, is_under_way) in self._claims.items()):
            return False
        return is_alone or now - self._since >= CLAIM_TTL_S

    def end(self) -> None:
        """Give the turn back."""
        self._since = None


@define(eq=False, repr=False)
class BackupSchedule(Part):
    """Runs on the node's loop. Without a directory, it does nothing.

    `flush` calls back when everything that is applied by now is in the store.
    """

    interval_s: float
    keep: int
    disk: Disk
    worker: Worker
    warnings: dict[str, str]
    send: Callable[[Sequence[BackupClaim]], None]
    flush: Callable[[Callable[[], None]], None]
    is_current: Callable[[], bool]
    """Returns whether this member has caught up with a leader since its start."""
    last_bytes: int = 0
    last_took_s: float = 0.0
    failures: int = 0
    _turns: BackupTurns = field(init=False)
    _last_at: float | None = None
    """When the last good backup was begun, by `clock`."""
    _due_at: float = 0.0
    """When to try next."""
    _due_since: float | None = None
    _warn_at: float = 0.0
    """When to log that the backup is late. The log counts one repeat for each interval."""
    _is_busy: bool = False
    _is_known: bool = False
    """True if the directory was searched for the last backup."""
    _progress_at: float = 0.0
    _is_stopped: bool = False
    _failure: str = ""
    _cleanup_error: str = ""

    def __attrs_post_init__(self) -> None:
        self._turns = BackupTurns(self.member_id)
        self.schedule.second.add(self.check)

    @property
    def age_s(self) -> int:
        """The age of the last good backup. It is -1 if there is none, or if this member has no schedule."""
        return -1 if self._last_at is None else max(0, int(self.clock() - self._last_at))

    @property
    def is_missed(self) -> bool:
        """True if the last try failed, or if the next backup is late."""
        return bool(self._failure) or self._is_late

    @property
    def _is_late(self) -> bool:
        grace_s = min(self.interval_s / 2, GRACE_S_MAX)
        return self._due_since is not None and self.clock() - self._due_since >= grace_s

    def on_claim(self, claim: BackupClaim) -> None:
        """Learn that another member makes a backup, or wants to."""
        self._turns.on_claim(claim.sender, self.clock(), is_under_way=claim.is_under_way)

    def stop(self) -> None:
        """Begin no more backups, and do not warn of the one that fails, because the node ends."""
        self._is_stopped = True

    def check(self) -> None:
        """Begin a backup if it is due, and warn if it is late. Call it every second."""
        now = self.clock()
        if self.options.backup_directory is None or not self.machine.cluster_id or self._is_stopped:
            return
        if self._is_busy:
            if now - self._progress_at < min(self.interval_s / 4, _SILENT_S_MAX):
                self._send_claims(is_under_way=True)
        elif now >= self._due_at:
            self._due_since = now if self._due_since is None else self._due_since
            if not self._is_known:
                self._find_last(now)
            elif self.is_current():
                self._wait_for_turn(now)
        self._warn(now)

    def _wait_for_turn(self, now: float) -> None:
        if self._turns.may_begin(now, is_alone=len(self.machine.members) < 2):
            self._begin(now)
        else:
            self._send_claims(is_under_way=False)

    def _send_claims(self, *, is_under_way: bool) -> None:
        if BACKUP_TURNS.is_on(self.machine.version):
            others = sorted(self.machine.members.keys() - {self.member_id})
            self.send([BackupClaim(self.member_id, member, is_under_way) for member in others])

    def _series(self) -> Series:
        assert self.options.backup_directory is not None
        return Series(self.options.backup_directory, self.member_id, self.options.name, self.machine.cluster_id)

    def _find_last(self, now: float) -> None:
        """Find out when the last backup was made, by an earlier process of this member."""
        found: list[Backup | None] = []

        def done(error: BaseException | None) -> None:
            self._is_busy = False
            if error is not None:
                self._failed(error)
                return
            self._is_known = True
            self._failure = ""
            if (last := found[0]) is not None:
                # A time in the future comes from a clock that was wrong. The backup then counts as new.
                self._last_at = now - max(0.0, self.env.wall_clock() - last.made_at)
                self._schedule(self._last_at + self.interval_s)

        self._is_busy = True
        self._progress_at = now
        self.worker.submit(lambda: found.append(find_last(self.disk, self._series())), done)

    def _begin(self, now: float) -> None:
        self._is_busy = True
        self._progress_at = now
        self._send_claims(is_under_way=True)
        self.flush(partial(self._copy, now))

    def _copy(self, began: float) -> None:
        job = self.store.backup_job(self._series(), int(self.env.wall_clock()), self.keep, self._on_progress)

        def done(error: BaseException | None) -> None:
            self._is_busy = False
            self._turns.end()
            if error is not None:
                self._failed(error)
            else:
                self._succeeded(job, began)

        self.log("backup.file.started", directory=str(self.options.backup_directory))
        self.worker.submit(job.run, done)

    def _on_progress(self) -> None:
        """Record that the job makes progress. Called on its thread."""
        self._progress_at = self.clock()

    def _succeeded(self, job: BackupJob, began: float) -> None:
        assert job.backup is not None
        self._last_at = began
        self.last_bytes = job.size_bytes
        self.last_took_s = self.clock() - began
        self._failure = ""
        self._schedule(began + self.interval_s)
        self.log(
            "backup.file.finished",
            file=job.backup.name,
            revision=job.backup.revision,
            bytes=job.size_bytes,
            ms=round(self.last_took_s * 1000, 1),
        )
        if self._cleanup_error and job.kept_too_many is None:
            self.log("backup.file.pruned")
        self._cleanup_error = (
            _with_remedy(job.kept_too_many, self.options.backup_directory) if job.kept_too_many is not None else ""
        )
        if self._cleanup_error:
            self.log("backup.file.kept", error=self._cleanup_error)
        self._warn(self.clock())

    def _failed(self, error: BaseException) -> None:
        if self._is_stopped:
            return
        self.failures += 1
        self._failure = _with_remedy(error, self.options.backup_directory)
        self._due_at = self.clock() + min(self.interval_s, RETRY_S_MAX)
        self.log("backup.file.failed", error=self._failure)
        self._warn(self.clock())

    def _schedule(self, due_at: float) -> None:
        self._due_at = due_at
        self._due_since = None

    def _warn(self, now: float) -> None:
        """Keep the warning in `endpoint status`, and log that a backup is late."""
        why = self._failure
        if self._is_late:
            why = why or "it waits for another member or a leader, or for a disk that does not answer"
            if now >= self._warn_at:
                self._warn_at = now + self.interval_s
                self.log("backup.schedule.late", seconds=self.age_s, reason=why)
        self.warnings.pop("backup", None)
        if why:
            age = "there is no backup" if self._last_at is None else f"the last backup is {_age_text(self.age_s)} old"
            self.warnings["backup"] = f"{age}: {why}"
        elif self._cleanup_error:
            self.warnings["backup"] = f"old backups stay: {self._cleanup_error}"


def _age_text(seconds: int) -> str:
    return f"{seconds // 3600} h" if seconds >= 7200 else f"{seconds // 60} min"


def _with_remedy(error: BaseException, directory: Path | None) -> str:
    """Return what went wrong with a file in `directory`, and what to do."""
    text = str(error)
    cause = error.__cause__
    if isinstance(error, DiskFullError) and str(directory) in text:
        return f"{text}; or keep fewer backups (--backup-keep)"
    if not isinstance(cause, OSError):
        return text if isinstance(error, NodeError) else f"{type(error).__name__}: {text}"
    return text + remedy_for(cause)
