"""Reads the archived entries that follow a backup. Gaps in one member's files are filled from other members' files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from operator import attrgetter
from pathlib import Path

from attrs import define, evolve, field

from coord.disk import RealDisk
from coord.errors import DamageError, DataDirError
from coord.wal.archive.file import ArchiveFile, EntryChunk, Fingerprint, fingerprint, fingerprints_match
from coord.wal.archive.writer import FileName, list_files


@define
class ArchiveReader:
    """Gives read-only access to the archive files of one cluster in a directory."""

    directory: Path
    cluster_id: int
    damage: str = ""
    """What is wrong with the last file that was found damaged."""
    _files: Sequence[FileName] = field(init=False)
    _is_own: dict[str, bool] = field(factory=dict)

    @_files.default
    def _list(self) -> Sequence[FileName]:
        return list_files(RealDisk(), self.directory)

    @property
    def is_empty(self) -> bool:
        """True if the directory has no archive file of this cluster."""
        return not any(map(self._belongs, self._files))

    def after(self, index: int, term: int) -> Iterator[EntryChunk]:
        """Yield the entries after `(index, term)` in chunks, without gaps, as far as any member has archived them."""
        before = (term, 0)
        has_more = True
        while has_more:
            has_more = False
            for name in self._candidates(index + 1):
                for chunk in self._read(name):
                    if chunk.last_index <= index:
                        continue
                    rest = _entries_after(chunk, index, before)
                    if rest is None:
                        break
                    index = rest.last_index
                    before = fingerprint(rest.entries[-1])
                    has_more = True
                    self.damage = ""
                    yield rest
                if has_more:
                    break

    def before(self, index: int) -> Iterator[EntryChunk]:
        """Yield the chunks of one file that may contain `index`, up to the chunk that holds that entry."""
        for name in self._candidates(index)[:1]:
            for chunk in self._read(name):
                if chunk.first_index > index:
                    return
                yield chunk

    def first_after(self, index: int) -> int:
        """Return the index at which the archive resumes after the missing entry `index`, or 0 if it does not."""
        found = [
            next((name.first_index for name in self._files if name.first_index > index and self._belongs(name)), 0)
        ]
        for name in self._candidates(index):
            chunks = self._read(name)
            found.append(next((chunk.first_index for chunk in chunks if chunk.first_index > index), 0))
        return min(filter(None, found), default=0)

    def _candidates(self, index: int) -> list[FileName]:
        """Return the files that may contain the entry `index`: at most two per member, the most recent ones first."""
        files = [name for name in self._files if name.first_index <= index]
        found: dict[str, FileName] = {}
        # For each member, take the newest file by timestamp, because indexes repeat after its data directory was rolled
        # back to an older copy. Also take the file with the highest first index, because the clock may have gone back.
        for order in (attrgetter("name"), attrgetter("first_index")):
            members: set[int] = set()
            for name in sorted(files, key=order, reverse=True):
                if name.member not in members and self._belongs(name):
                    members.add(name.member)
                    found[name.name] = name
        return list(found.values())

    def _belongs(self, name: FileName) -> bool:
        if name.name not in self._is_own:
            with self._open(name) as archive:
                self._is_own[name.name] = self._is_of_cluster(archive)
        return self._is_own[name.name]

    def _read(self, name: FileName) -> Iterator[EntryChunk]:
        with self._open(name) as archive:
            if self._is_of_cluster(archive):
                try:
                    yield from archive.chunks()
                except DamageError as error:
                    self.damage = str(error)

    @contextmanager
    def _open(self, name: FileName) -> Iterator[ArchiveFile]:
        path = self.directory / name.name
        with path.open("rb") as file:
            yield ArchiveFile(file.read, str(path))

    def _is_of_cluster(self, archive: ArchiveFile) -> bool:
        try:
            return archive.origin().cluster_id == self.cluster_id
        except (DamageError, DataDirError) as error:
            self.damage = str(error)
            return False


def _entries_after(chunk: EntryChunk, index: int, before: Fingerprint) -> EntryChunk | None:
    """Return the part of `chunk` after `index`, or None after a gap or if `before` does not match."""
    known = index + 1 - chunk.first_index
    if known < 0 or not fingerprints_match(before, fingerprint(chunk.entries[known - 1]) if known else chunk.before):
        return None
    return evolve(chunk, before=before, entries=chunk.entries[known:])
