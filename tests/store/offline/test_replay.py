"""A backup and an archive give back the state of any later moment, equal in hash to what it was."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from coord.codec import encode
from coord.disk import RealDisk
from coord.errors import NodeError
from coord.mvcc.machine import StateMachine
from coord.mvcc.state_hash import digest_steps, hash_users
from coord.protocol.entries import Frame, WritesHeader, encode_entry, encode_floor, encode_version, encode_writes
from coord.protocol.features import NEWEST
from coord.protocol.ops import EntryKind, Op, Resolved
from coord.raft.types import Entry
from coord.store.offline.replay import ReplayResult, RestorePoint, replay
from coord.store.store import Store, open_store
from coord.wal.archive.file import EntryChunk, Origin, fingerprint
from coord.wal.archive.writer import ArchiveWriter
from simulators.model.store import Answer
from tests.mvcc.rig import COMPACT, DELETE, GRANT, PUT, TXN, Rig, frame, opened, run

CLUSTER = 99
START_MS = 1_800_000_000_000
END = 21
"""The last entry."""
TOKEN_KEY = b"signs logins"


class History(Rig):
    """A member that notes when each entry was proposed, and the hashes of its state after it."""

    def __init__(self) -> None:
        self.now_ms = START_MS
        self.times: dict[int, int] = {}
        self.revisions: dict[int, int] = {}
        self.hashes: dict[int, object] = {}
        self.past: dict[int, tuple[int, int]] = {}
        """The hash of the keys at each revision, as it was after the entry that made it."""
        super().__init__()

    def apply(self, data: bytes) -> Any:
        before = self.machine.revision
        applied = super().apply(data)
        index = self.machine.applied_index
        for revision in range(before + 1, self.machine.revision + 1):
            self.past[revision] = self.hash(revision)
        self.times[index] = self.now_ms
        self.revisions[index] = self.machine.revision
        self.hashes[index] = hashes(self.machine)
        self.now_ms += 1_000
        return applied

    def frames(self, *frames: Frame, max_txn_ops: int = 128) -> list[Answer]:
        entry = encode_writes(WritesHeader(7, 1, max_txn_ops, self.now_ms), frames)
        return [opened(answer) for answer in self.apply(entry).answers]

    def of_leases(self, kind: EntryKind, what: list[Any], *, term: int | None = None) -> None:
        """Apply an expiry or a checkpoint."""
        body = encode([self.term if term is None else term, self.machine.applied_index, what])
        self.apply(encode_entry(kind, [self.now_ms], body))


def hashes(machine: StateMachine) -> object:
    """Return hashes of everything that is replicated."""
    state = machine.copy_state()
    return run(machine.hash_kv(machine.revision)), run(digest_steps(state)), run(hash_users(state))


def fill(history: History) -> None:
    """Do everything that members do, with several writes in most entries."""
    client = history.register()
    history.apply(encode_version(NEWEST))
    history.put(b"a", b"1")
    history.entry(*([number, PUT, None, [b"a", b"%d" % number]] for number in range(1, 5)), client=client, low=1)
    history.write(GRANT, 60, 5)
    history.write(GRANT, 60, 6)
    history.frames(
        frame([5, PUT, None, [b"b", b"2", 5]], [6, TXN, None, [[], [[PUT, [b"c", b"3", 6]], [PUT, [b"d", b"4"]]], []]],
              client=client, low=3),
        frame([0, DELETE, None, [b"a"]], [0, PUT, None, [b"", b"refused"]], [0, PUT, None, [b"a", b"again"]]),
    )  # fmt: skip
    history.entry([6, PUT, None, [b"another", b"write"]], [7, PUT, None, [b"e", b"5"]], client=client, low=6)
    history.of_leases(EntryKind.CHECKPOINT, [[5, 30_000]])
    # Another member leads.
    history.term += 1
    history.apply(encode_entry(EntryKind.NOOP, None, b""))
    history.of_leases(EntryKind.EXPIRY, [5, 6], term=1)
    history.write(Op.USER_ADD, "root", "")
    history.write(Op.USER_GRANT, "root", "root")
    history.of_leases(EntryKind.EXPIRY, [5, 6])
    history.write(COMPACT, history.machine.revision - 2)
    history.write(Op.ROLE_ADD, "app")
    history.entry([0, int(Op.AUTH_ENABLE), None, []], resolved={0: (int(Resolved.TOKEN_KEY), TOKEN_KEY)}, user="root")
    history.entry(*([0, PUT, None, [b"f", b"%d" % number]] for number in range(3)), user="root")
    history.entry([0, PUT, None, [b"f", b"denied"]], user="nobody")
    history.entry([0, DELETE, None, [b"\0", b"\0"]], user="root")


@pytest.fixture(scope="module")
def history() -> History:
    history = History()
    fill(history)
    return history


def sealed(store: Store, machine: StateMachine) -> None:
    machine.flush_rows()
    store.seal(machine.applied_index, machine.applied_term)
    job = store.flush_job(machine.applied_index)
    assert job is not None
    job.run()
    store.flushed(job)


def backup(entries: Sequence[Entry], path: Path) -> Path:
    """Return a backup of the state after these entries."""
    store = open_store(RealDisk(), path / "store", reserve_bytes=0)
    machine = StateMachine(store)
    for entry in entries:
        machine.apply(*entry)
    sealed(store, machine)
    job = store.snapshot_job(path / "backups", is_backup=True)
    job.run()
    store.close()
    return job.path


def archive(history: History, path: Path, *parts: tuple[int, int], member: int = 7) -> Path:
    """Write the entries from … to of each part, in chunks of up to four and one file for each part."""
    writer = ArchiveWriter(RealDisk(), path)
    for first, last in parts:
        for begin in range(first, last + 1, 4):
            entries = history.entries[begin - 1 : min(begin + 3, last)]
            index = entries[-1][0]
            before = fingerprint(history.entries[begin - 2]) if begin > 1 else (0, 0)
            written_ms = history.times[index] + 900
            chunk = EntryChunk(written_ms, history.revisions[index], before, entries)
            writer.write(Origin(CLUSTER, member), chunk)
        writer.close()
    return path


def moved(file: Path, files: Path, moment: RestorePoint, work: Path) -> ReplayResult:
    work.mkdir(exist_ok=True)
    with file.open("rb") as opened_file:
        return replay(RealDisk(), opened_file.read, "the backup", files, moment, work)


def state_of(file: Path, work: Path) -> StateMachine:
    """Return the state in a snapshot, as a member that gets it has it."""
    index, term = map(int, file.stem.removeprefix("snapshot-").split("-"))
    store = open_store(RealDisk(), work / "installed", reserve_bytes=0)
    job = store.install_job(file, index, term)
    assert job is not None
    job.run()
    store.switch()
    machine = StateMachine(store)
    run(machine.load())
    return machine


@pytest.fixture(scope="module")
def made(history: History, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """A backup after the first four entries, and an archive of all."""
    path = tmp_path_factory.mktemp("made")
    return backup(history.entries[:4], path), archive(history, path / "archive", (1, 9), (10, len(history.entries)))


def state_after(reached: ReplayResult, work: Path) -> object:
    machine = state_of(reached.file, work)
    if machine.auth.is_enabled:
        assert machine.auth.token_key == b"", "a backup leaves out the key that signs logins"
        machine.auth.token_key = TOKEN_KEY
    return hashes(machine)


@pytest.mark.parametrize("index", range(4, END + 1))
def test_a_time_gives_the_state_after_the_last_entry_before_it(
    index: int, history: History, made: tuple[Path, Path], tmp_path: Path
) -> None:
    assert len(history.entries) == END
    reached = moved(*made, RestorePoint(time_ms=history.times[index] + 500), tmp_path)
    assert reached.revision == history.revisions[index]
    assert state_after(reached, tmp_path) == history.hashes[index]


def test_a_moment_before_the_first_entry_after_the_backup_is_the_backup(history: History, tmp_path: Path) -> None:
    files = archive(history, tmp_path / "archive", (1, 1), (2, END))
    file = backup(history.entries[:1], tmp_path)
    reached = moved(file, files, RestorePoint(time_ms=history.times[1] + 950), tmp_path / "1")
    assert (reached.revision, reached.time_ms) == (1, 0)


def test_a_time_among_entries_of_an_older_release_is_precise_to_the_second(tmp_path: Path) -> None:
    history = History()
    for number in range(12):
        entry = encode_writes(WritesHeader(7, 1, 128), [frame([0, PUT, None, [b"a", b"%d" % number]])])
        history.apply(entry)
    files = archive(history, tmp_path / "archive", (1, 13))
    file = backup(history.entries[:2], tmp_path)
    # The chunk after the one of entries 5 to 8 was archived later than this moment.
    reached = moved(file, files, RestorePoint(time_ms=history.times[8]), tmp_path / "1")
    assert state_after(reached, tmp_path / "1") == history.hashes[8]


def test_without_a_restore_point_the_whole_archive_is_replayed(
    history: History, made: tuple[Path, Path], tmp_path: Path
) -> None:
    reached = moved(*made, RestorePoint(), tmp_path)
    assert (reached.revision, reached.time_ms, reached.damage) == (history.revisions[END], history.times[END], "")
    assert state_after(reached, tmp_path) == history.hashes[END]


def test_a_replay_with_frequent_flushes_gives_the_same_state(
    history: History, made: tuple[Path, Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.store.offline.replay.FLUSH_BYTES", 1)
    assert state_after(moved(*made, RestorePoint(), tmp_path), tmp_path) == history.hashes[END]


@pytest.mark.slow
def test_a_revision_within_an_entry_is_a_state_too(history: History, made: tuple[Path, Path], tmp_path: Path) -> None:
    first = history.revisions[4]
    last = history.revisions[END]
    assert last - first > 10
    assert set(range(first, last + 1)) - set(history.revisions.values()), "revisions within entries"
    leases = set()
    for revision in range(first, last + 1):
        work = tmp_path / str(revision)
        reached = moved(*made, RestorePoint(revision=revision), work)
        machine = state_of(reached.file, work)
        assert machine.revision == reached.revision == revision
        assert run(machine.hash_kv(revision)) == history.past[revision]
        leases.add(tuple(lease for lease, _ in machine.leases()))
    assert leases == {(), (5, 6), (6,)}, "leases that end in one entry end one after the other"


def refusal(file: Path, files: Path, moment: RestorePoint, work: Path) -> str:
    with pytest.raises(NodeError) as caught:
        moved(file, files, moment, work)
    return str(caught.value).replace(str(files), "DIR")


def test_another_member_fills_a_gap(history: History, made: tuple[Path, Path], tmp_path: Path) -> None:
    files = archive(history, tmp_path / "archive", (1, 7), (13, END))
    message = (
        "the archive in DIR is missing log entries 8 to 12. You can restore up to --at {} (the state at {}); "
        "to get further, add"
    )
    time = "2027-01-15 08:00:06Z"
    for moment in (
        RestorePoint(),
        RestorePoint(revision=history.revisions[20]),
        RestorePoint(time_ms=history.times[20]),
    ):
        assert refusal(made[0], files, moment, tmp_path / "1").startswith(message.format(history.revisions[7], time))
        (tmp_path / "1" / "store").rename(tmp_path / str(moment))
    archive(history, files, (6, 16), member=8)
    reached = moved(made[0], files, RestorePoint(), tmp_path / "2")
    assert state_after(reached, tmp_path / "2") == history.hashes[END]


def test_damage_is_named_if_no_other_member_has_the_entries(
    history: History, made: tuple[Path, Path], tmp_path: Path
) -> None:
    files = archive(history, tmp_path / "archive", (1, 9), (10, END))
    file = min(files.iterdir())
    data = bytearray(file.read_bytes())
    data[-30] ^= 1
    file.write_bytes(data)
    message = refusal(made[0], files, RestorePoint(), tmp_path / "1")
    assert "is missing log entries 9 to 9 (" in message
    assert f"(the archive file {file.name} is corrupt from offset " in message.replace("DIR/", "")
    archive(history, files, (9, 9), member=8)
    assert moved(made[0], files, RestorePoint(), tmp_path / "2").damage == ""
    # At the end of the archive, nobody knows how much is missing.
    last = max(files.iterdir())
    last.write_bytes(last.read_bytes()[:-1])
    reached = moved(made[0], files, RestorePoint(), tmp_path / "3")
    assert reached.revision < history.revisions[END]
    assert reached.damage.endswith("the chunk at that offset is truncated")


def test_an_unreachable_restore_point_is_refused_with_a_reachable_one(
    history: History, made: tuple[Path, Path], tmp_path: Path
) -> None:
    end = (
        f"You can restore up to --at {history.revisions[END]} (the state at 2027-01-15 08:00:20Z); "
        "to get further, add later archive files"
    )
    assert (
        refusal(*made, RestorePoint(revision=999), tmp_path / "1")
        == f"the archive in DIR ends before revision 999. {end}"
    )
    later = RestorePoint(time_ms=history.times[END] + 60_000)
    assert refusal(*made, later, tmp_path / "2") == f"the archive in DIR ends before 2027-01-15 08:01:20Z. {end}"
    assert refusal(*made, RestorePoint(revision=1), tmp_path / "3") == (
        f"the backup is already at revision {history.revisions[4]}: to restore revision 1, use an older backup"
    )
    for number, files in enumerate((made[1], archive(history, tmp_path / "archive", (5, END)))):
        message = refusal(made[0], files, RestorePoint(time_ms=history.times[3] + 500), tmp_path / f"4{number}")
        assert message == "the backup was taken after 2027-01-15 08:00:02.500Z: use an older backup"


@pytest.mark.parametrize("terms", [0, 1])
def test_entries_of_a_diverged_log_are_not_replayed(
    terms: int, history: History, made: tuple[Path, Path], tmp_path: Path
) -> None:
    """A data directory was rolled back to an old copy, and the cluster went on differently from there."""
    other = History()
    other.register()
    other.term += terms
    for _ in range(20):
        other.put(b"other")
    files = archive(other, tmp_path / "archive", (9, 22))
    archive(history, files, (1, 8))
    message = refusal(made[0], files, RestorePoint(), tmp_path / "1")
    assert "is missing log entries 9 to" in message


def test_files_of_another_cluster_do_not_count(history: History, made: tuple[Path, Path], tmp_path: Path) -> None:
    files = tmp_path / "archive"
    chunk = EntryChunk(history.times[END], 1, (1, 0), history.entries[4:])
    ArchiveWriter(RealDisk(), files).write(Origin(CLUSTER + 1, 7), chunk)
    message = refusal(made[0], files, RestorePoint(revision=20), tmp_path / "1")
    assert message.startswith("the archive in DIR has no files from the cluster that the backup was taken from")


def test_a_revision_that_a_resume_has_skipped_is_refused(tmp_path: Path) -> None:
    history = History()
    history.apply(encode_version(NEWEST))
    history.put(b"a")
    file = backup(history.entries, tmp_path)
    history.hash = lambda revision: (0, 0)
    history.apply(encode_floor(10))
    history.put(b"b")
    files = archive(history, tmp_path / "archive", (1, len(history.entries)))
    assert moved(file, files, RestorePoint(revision=11), tmp_path / "after").revision == 11
    with pytest.raises(NodeError, match=r"revision 5 .* skipped it.* use --at 2, or revision 10 or later"):
        moved(file, files, RestorePoint(revision=5), tmp_path / "within")
