"""A mirror between two clusters in memory, which tests run for a while, and change in between."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest
from attrs import define, field

from coord.command_base.errors import CommandError
from coord.copying.mirror.checkpoint import CHECKPOINTS, Checkpoint
from coord.copying.mirror.engine import Mirror
from simulators.fuzz.mirror import InMemory, Stopped, begun

Step = Callable[[], object]


@define
class Pair:
    source: InMemory = field(factory=lambda: InMemory.new("source"))
    target: InMemory = field(factory=lambda: InMemory.new("target"))
    mirror: Mirror = field(init=False)

    @property
    def checkpoint(self) -> Checkpoint:
        return Checkpoint.from_value(self.target.at()[CHECKPOINTS][0])

    def start(self) -> None:
        self.mirror = begun(self.source, self.target)

    def run(self, *steps: Step, stops: Step = lambda: False) -> None:
        """Run the mirror until it has reported its progress a few times after each step, or until `stops` says so."""
        left = [one for step in (lambda: None, *steps) for one in (step, *[lambda: None] * 12)]

        def report(error: str) -> None:
            if not left:
                raise Stopped
            left.pop(0)()

        def before() -> None:
            if stops():
                raise Stopped

        self.mirror.on_progress = report
        self.target.before = before
        with suppress(Stopped):
            self.mirror.run()
        self.target.before = lambda: None

    def compact(self, changes: dict[bytes, bytes | None]) -> None:
        self.source.history += [changes, {}]
        self.source.compacted = self.source.newest

    def check_goes_on(self, *steps: Step) -> None:
        self.start()
        self.run(*steps)
        assert self.target.values() == self.source.values()

    def check_refuses(self, named: str, *steps: Step) -> None:
        with pytest.raises(CommandError) as refused:
            self.check_goes_on(*steps)
        assert refused.value.text.endswith(f": {named}")
