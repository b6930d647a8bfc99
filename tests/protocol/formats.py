"""Fingerprints of coord's current formats: the rules of both schemas, and samples of every file.

    python -m tests.protocol.formats        adds what has changed to formats.txt

Each line of `formats.txt` is a change of a format: the format, the feature that changed it, and the new fingerprint.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from importlib import resources
from itertools import count
from pathlib import Path

from coord.limits import LOCK_NOTES_BYTES_PER_LEASE
from coord.protocol.entries import WritesHeader, encode_floor, encode_version, encode_writes
from coord.protocol.features import NEWEST
from coord.protocol.peer.choice import OLD_YIELDS
from coord.protocol.peer.cluster_status import Replacement
from coord.raft.types import HardState
from coord.store.data_directory import open_data_directory
from coord.store.layout import pack_applied, pack_format, stored_records
from coord.store.lineage import Lineage
from coord.store.peer_history import PeerHistory
from coord.testing.sim.disk import SimDisk
from coord.wal.archive.file import EntryChunk, Origin, encode_chunk, encode_head
from coord.wal.batch import SnapshotMark, frame_batch
from coord.wal.segment import Header
from simulators.stores.media import SimMedium
from tests.mvcc.rig import GRANT, PUT, TXN, Rig, frame
from tests.protocol.features import FEATURES

PAGE = Path(__file__).with_name("formats.txt")
RULE = re.compile(r"^([a-z0-9-]+)\s*=", re.MULTILINE)
_DIRECTORY = Path("/data")


def rules(name: str) -> Iterator[tuple[str, bytes]]:
    """Yield the rules of a schema, without their comments and white space."""
    text = (resources.files("coord.protocol") / f"{name}.cddl").read_text("utf-8")
    text = re.sub(r";.*", "", text)
    _, *parts = RULE.split(text)
    for rule, body in zip(parts[::2], parts[1::2], strict=True):
        yield rule, re.sub(r"\s+", "", body).encode()


def directory_files() -> Iterator[tuple[str, bytes]]:
    """Yield the small files of a data directory, the identity as each cluster version has it."""
    disk = SimDisk()
    disk.make_directory(_DIRECTORY)
    numbers = count(1)
    opened = open_data_directory(disk, _DIRECTORY / "n1", member=7, token="coord", random64=lambda: next(numbers))
    opened.note_peer(8, 11, 2, 12)
    opened.save()
    opened.remember_history(PeerHistory((5,), (2, 9), {8: (11, (2, 6))}, {9: (4,)}))
    opened.remember_lineage(Lineage((Replacement(3, 4, 5, OLD_YIELDS, ("http://a:1",)),), 3, ("http://b:1",)))
    for name, version in (("identity", 1), ("peers", 1), ("past", 1), ("lineage", 1), ("identity", 2)):
        opened.need(version)
        file = disk.open(_DIRECTORY / "n1" / name)
        yield f"{name} at {version}", file.read(0, file.size())
        file.close()


def log_parts() -> Iterator[tuple[str, bytes]]:
    """Yield a segment's header, and batches with every kind of record."""
    state = HardState(3, 7, 5)
    yield "wal header", Header(2, 1 << 20, 7, 99, 98, 4, state, 6, 3).encode()
    entries = [(7, 3, b"one"), (8, 3, b"two")]
    batches = [frame_batch(99, 2, 5, state, entries)]
    batches += [
        frame_batch(99, 2, number, state, [], SnapshotMark(9, 3, b"members", keeps_log=keeps_log))
        for number, keeps_log in ((6, False), (7, True))
    ]
    yield "wal batch", b"".join(part for _, parts in batches for part in parts)


def archive_file() -> Iterator[tuple[str, bytes]]:
    """Yield a file of the archive."""
    entries = [(7, 3, b"one"), (8, 3, b"two"), (9, 4, b"three")]
    yield "archive", encode_head(Origin(99, 7)) + encode_chunk(EntryChunk(1_700_000_000_000, 5, (2, 9), entries))


def store_parts() -> Iterator[tuple[str, bytes]]:
    """Yield the rows of each table after some entries, how records are stored, and a snapshot."""
    rig = Rig()
    client = rig.register()
    rig.entry([0, GRANT, None, [30, 5]], resolved={0: (1, 5, 30)})
    rig.entry([1, PUT, None, [b"a", b"1", 5]], [2, TXN, None, [[], [[1, [b"b", b"2"]]], []]], client=client, low=1)
    rig.write(8, 1, 7, 1)
    rig.apply(encode_version(NEWEST))
    rig.apply(encode_floor(0, 9_000))
    with_users = Rig()
    with_users.apply(encode_version(NEWEST))
    for op, *arguments in ((11, "ann", ""), (16, "app"), (18, "app", 2, b"a", b"b"), (14, "ann", "app")):
        with_users.write(op, *arguments)
    with_users.write(GRANT, 30, 5)
    with_users.write(25, 5, 0, [[b"a", b"1", 0]], [])
    with_users.write(GRANT, 30, 6)
    with_users.write(25, 6, 0, [], [])
    with_users.write(37, 6)
    with_users.write(39, b"b", 100, 5)
    later = {table: with_users.rows()[table] for table in ("auth", "imports", "quotas")}
    for time_ms in (5_000, 7_000, 3_000):
        with_users.apply(encode_writes(WritesHeader(7, 1, 128, time_ms), [frame([0, PUT, None, [b"a", b""]])]))
    later["times"] = with_users.rows()["times"]
    with_users.entry([0, PUT, None, [b"k" * LOCK_NOTES_BYTES_PER_LEASE + b"/5", b"", 5]], resolved={0: (3, 2)})
    later["kinds"] = with_users.rows()["kinds"]
    assert later["kinds"]
    for table, rows in sorted({**rig.rows(), **later}.items()):
        yield f"store {table}", repr(sorted(rows.items())).encode()
    keys, values = stored_records([(1 << 32, b"record")])
    yield "store values", b"|".join([*keys, *values, pack_applied(5, 2), pack_format()])
    store = SimMedium().open()
    store.append(2, 0, b"record")
    store.seal(1, 1)
    job = store.flush_job(1)
    assert job is not None
    job.run()
    store.flushed(job)
    snapshot = store.snapshot_job(store.directory / "snapshots")
    snapshot.run()
    file = store.disk.open(snapshot.path)
    yield "snapshot", file.read(0, file.size())
    file.close()


PARTS = (directory_files, log_parts, archive_file, store_parts)


def fingerprints() -> dict[str, str]:
    """Return the fingerprint of each current format."""
    found = {f"coord.cddl {rule}": text for rule, text in rules("coord")}
    found |= {f"peer.cddl {rule}": text for rule, text in rules("peer")}
    found |= {f"file {name}": data for parts in PARTS for name, data in parts()}
    return {name: hashlib.sha256(data).hexdigest()[:12] for name, data in found.items()}


def written_down() -> dict[str, dict[str, str]]:
    """Return the changes in formats.txt. For each format, they are fingerprints by feature, oldest first."""
    found: dict[str, dict[str, str]] = {}
    for line in PAGE.read_text("utf-8").splitlines():
        name, feature, fingerprint = line.rsplit(maxsplit=2)
        found.setdefault(name.strip(), {})[feature] = fingerprint
    return found


def changed() -> dict[str, str]:
    """Return the formats whose fingerprint differs from the last one in formats.txt."""
    known = written_down() if PAGE.exists() else {}
    return {
        name: fingerprint
        for name, fingerprint in fingerprints().items()
        if name not in known or list(known[name].values())[-1] != fingerprint
    }


def main() -> None:
    """Add each change to formats.txt, under the feature that names it."""
    known = written_down() if PAGE.exists() else {}
    for name, fingerprint in changed().items():
        by = [
            feature.name for feature in FEATURES if name in feature.formats and feature.name not in known.get(name, {})
        ]
        if len(by) != 1:
            raise SystemExit(f"{name} has changed: name it in a new line of FEATURES, in tests/protocol/features.py")
        known.setdefault(name, {})[by[0]] = fingerprint
    lines = [f"{name:<40} {feature:<28} {value}" for name, by in sorted(known.items()) for feature, value in by.items()]
    PAGE.write_text("\n".join(lines) + "\n", "utf-8")


if __name__ == "__main__":
    main()
