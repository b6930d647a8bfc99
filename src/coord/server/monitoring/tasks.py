"""Logs the tree of Trio's tasks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from trio.lowlevel import Task

from coord.observe.log import Log


def log_tasks(log: Log, root: Task) -> None:
    """Log the tree of Trio tasks from `root` down, parents first.

    Identical tasks share one line with a count, because there can be thousands of connection tasks.
    """
    assert root.parent_nursery is not None
    # Also list the siblings of `root`, which are system tasks. Skip Trio's own, whose names are in angle brackets.
    roots = (task for task in root.parent_nursery.child_tasks if not task.name.startswith("<"))
    for (name, parent, waits), count in Counter(line for task in roots for line in _walk(task, "")).items():
        log("node.tasks.listed", name=name, parent=parent, waits=waits, count=count)


def _walk(task: Task, parent: str) -> Iterator[tuple[str, str, str]]:
    own = (
        f"{frame.f_code.co_qualname}:{line}"
        for frame, line in task.iter_await_frames()
        if frame.f_globals["__name__"].startswith("coord.")
    )
    yield task.name, parent, " > ".join(own)
    children = (child for nursery in task.child_nurseries for child in nursery.child_tasks)
    for child in sorted(children, key=lambda child: child.name):
        yield from _walk(child, task.name)
