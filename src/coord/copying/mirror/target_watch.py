"""Finds the keys that others change in the target of a running mirror."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Final

from attrs import define, field

from coord.copying.mirror.changes import WatchMessage
from coord.copying.mirror.json_client import Cluster, MirrorError, Stream, WatchIdle
from coord.copying.mirror.key_filter import KeyMapping
from coord.errors import Compacted

SUSPECTS_MAX: Final = 10_000
"""The watch is not read further while this many keys wait to be verified."""
_OWN_MAX: Final = 100_000
"""How many of the mirror's own revisions are remembered. The keys of a forgotten one are verified, which is safe."""
_FIRST_WAIT_S: Final = 0.25
_WAIT_S: Final = 0.01
"""A watch does not say when it has delivered everything, so a check ends after this much silence. A new watch gets
longer, because it begins in the history. What comes later is left to the next check."""


@define(eq=False)
class TargetWatch:
    """Collects the keys of the target's revisions that are not the mirror's own.

    A watch sends back every value that the mirror writes. So it is opened only once the target has such a revision,
    which a standby that nobody else uses never has.
    """

    target: Cluster
    mapping: KeyMapping
    skips: Callable[[bytes], bool]
    has_failed: bool = False
    """True if the last check did not get to its end."""
    _seen: int = 0
    """Each change up to this revision was the mirror's own, or its key was among the suspects."""
    _suspects: set[bytes] = field(factory=set)
    _suspects_all: bool = False
    _own: deque[int] = field(factory=lambda: deque(maxlen=_OWN_MAX))
    """The mirror's own revisions after `_seen`, in order."""
    _checked: int = 0
    """The target's revision at the last check."""
    _is_shared: bool = False
    _may_omit_deletes: bool = False
    _stream: Stream | None = None
    _stack: ExitStack = field(factory=ExitStack)

    def start_at(self, revision: int) -> None:
        """Suspect no change up to the target's `revision`."""
        self.close()
        self._seen = self._checked = revision
        self._suspects.clear()
        self._suspects_all = False
        self._own.clear()

    def lose_track(self) -> None:
        """Have the next check verify all keys."""
        self.close()
        self._suspects_all = True

    def note_own(self, revision: int) -> None:
        """Record that the mirror has written the target's `revision`."""
        if revision == self._seen + 1:
            self._seen = revision
        else:
            self._own.append(revision)

    def read(self) -> None:
        """Take the messages that have arrived, so that the watch keeps up with the mirror's writes."""
        while len(self._suspects) < SUSPECTS_MAX and self._take(0):
            pass

    def check(self, verify: Callable[[Sequence[bytes] | None], None]) -> None:
        """Call `verify` with the keys that others have changed, in order, or with None if that could be any key."""
        self.has_failed = True
        newest = self.target.revision(self.mapping.checkpoint_key)
        if newest < max(self._seen, self._checked):
            self.lose_track()  # the target was restored from a backup
        if self._stream is not None and self._stream.endpoint != self.target.endpoint:
            self.close()  # that node may hang
        wait_s = _WAIT_S
        if self._stream is None and self._seen < newest and not self._suspects_all:
            self._open()
            wait_s = _FIRST_WAIT_S
        while self._seen < newest and self._take(wait_s):
            if len(self._suspects) >= SUSPECTS_MAX:
                self._verify_suspects(verify)
        if self._stream is not None and self._may_omit_deletes:
            try:
                self.target.revision(self.mapping.checkpoint_key, kept=self._checked)
            except Compacted:
                self.lose_track()
        self._checked = newest
        if self._suspects_all:
            self._verify_all(verify)
        elif self._suspects:
            self._verify_suspects(verify)
        self.has_failed = False

    def close(self) -> None:
        """End the watch. The next check resumes it."""
        self._stream = None
        self._stack.close()

    def _verify_suspects(self, verify: Callable[[Sequence[bytes]], None]) -> None:
        verify(sorted(self._suspects))
        self._suspects.clear()

    def _verify_all(self, verify: Callable[[None], None]) -> None:
        self.start_at(self.target.revision(self.mapping.checkpoint_key))
        self._suspects_all = True  # in case one of the next steps fails
        if self._is_shared:
            self._open()  # first, or another compaction during a long verification would lead here again
        verify(None)
        self._suspects_all = False

    def _open(self) -> None:
        # An etcd before 3.6 silently omits the deletes of a revision that it compacts before the watch delivers it. So
        # begin one revision early, which makes that an error, and have each check look for a compaction since the last.
        self._may_omit_deletes = self.target.may_omit_deletes()
        self._stream = self._stack.enter_context(self.target.watch(self.mapping.target, self._seen))
        self._is_shared = True

    def _take(self, timeout_s: float) -> bool:
        """Handle the next message. Return False if there is none."""
        try:
            if self._stream is not None and (message := self._stream.next(timeout_s)) is not None:
                self._handle(message)
                return True
        except Compacted:
            self.lose_track()
        except WatchIdle:
            self.close()
        except MirrorError:
            self.close()
            raise
        return False

    def _handle(self, message: WatchMessage) -> None:
        own = self._own
        for event in message.events:
            while own and own[0] < event.revision:
                own.popleft()
            is_known = event.revision <= self._seen or (own and own[0] == event.revision)
            if not is_known and not self.skips(event.key):
                self._suspects.add(event.key)
        if message.events:
            self._seen = max(self._seen, message.events[-1].revision - message.is_fragment)
        elif message.is_progress:
            self._seen = max(self._seen, message.revision)
