"""A worker whose jobs wait until a test lets them run."""

from __future__ import annotations

from attrs import define, field

from coord.node.core.ports import Done, Job


@define
class HeldWorker:
    """Runs its jobs only on request."""

    jobs: list[tuple[Job, Done]] = field(factory=list)
    busy_for_s = took_s = 0.0

    def submit(self, job: Job, done: Done) -> None:
        self.jobs.append((job, done))

    def close(self) -> bool:
        return True

    def work(self, count: int = 1) -> None:
        for _ in range(count):
            job, done = self.jobs.pop(0)
            job()
            done(None)
