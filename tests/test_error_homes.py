"""Every error that can reach a program is defined in `coord.errors`, and can be unpickled by another release."""

from __future__ import annotations

import ast
import builtins
import pickle
from collections.abc import Iterator
from pathlib import Path

import pytest

from coord import errors

SOURCE = Path(errors.__file__).parent
OF_COMMANDS = {"cli", "command_base", "copying", "declared_users", "hosts"}
"""These packages run only in the `coord` command, which turns their errors into a message and an exit status."""
INTERNAL = {
    "the client's connection loop catches these, and reports `ConnectionFailed` or the node's refusal": (
        "LinkClosed LinkFailed TlsFailed EndpointUnusable LoginRefused HeadTooLargeError"
    ),
    "these end a wait or a step inside the client": "Cancelled ClosedError NobodyWaitsError StepsTimeout",
    "these end a step of a recipe": "AlreadyDone NotRun TimeLimitExceeded",
    "the pytest plugin turns this into a failure of the test": "MissingLibraryError",
    "a node turns these into an answer, or ends a connection": (
        "CallerGone CallFault ConnectionFault MessageTooLarge RefusedError NotLeader HelloRefused KeyRefused "
        "SnapshotRejectedError SnapshotOutdatedError"
    ),
    "a node or an offline command catches these": "ClusterStopped MalformedBatch MalformedPage TooNewError",
    "only a bug in coord raises this": "MalformedEventError",
}
"""The exceptions that never leave coord's own code, by the reason. So does each class with a leading underscore."""


def exception_classes() -> Iterator[tuple[Path, str]]:
    """Yield the file and the name of each exception class in the source."""
    found = [
        (path.relative_to(SOURCE), node.name, {ast.unparse(base).rpartition(".")[2] for base in node.bases})
        for path in SOURCE.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_bytes()))
        if isinstance(node, ast.ClassDef)
    ]
    known = {name for name, one in vars(builtins).items() if isinstance(one, type) and issubclass(one, BaseException)}
    while new := [one for one in found if one[2] & known]:
        found = [one for one in found if one not in new]
        known |= {name for _, name, _ in new}
        yield from ((path, name) for path, name, _ in new)


@pytest.mark.slow
def test_every_error_that_can_reach_a_program_is_defined_in_the_errors_module() -> None:
    """Move a new exception to `errors.py`. List it in `INTERNAL` only if coord itself catches it on every path."""
    internal = set(" ".join(INTERNAL.values()).split())
    outside = {
        (str(path), name)
        for path, name in exception_classes()
        if path != Path("errors.py") and path.parts[0] not in OF_COMMANDS and not name.startswith("_")
    }
    assert not sorted(one for one in outside if one[1] not in internal)
    assert not internal - {name for _, name in outside}


def test_a_release_that_lacks_an_error_unpickles_it_below_the_same_base() -> None:
    later = pickle.dumps(errors.RefusedInDoubt("text")).replace(b"RefusedInDoubt", b"AddedByRelease")
    error = pickle.loads(later)
    assert (type(error).__name__, type(error).__bases__, error.text) == (
        "AddedByRelease",
        (errors.OutcomeUnknown,),
        "text",
    )


def test_a_class_of_a_program_does_not_take_the_place_of_its_namesake() -> None:
    class SessionLost(errors.ClientError):
        pass

    assert SessionLost in errors.ClientError.__subclasses__()
    assert type(pickle.loads(pickle.dumps(errors.SessionLost()))) is errors.SessionLost
