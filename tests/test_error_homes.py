"""Every error that can reach a program is defined in `coord.errors`, and can be unpickled by another release."""

from __future__ import annotations

import ast
import builtins
import io
import pickle
from collections.abc import Iterator
from pathlib import Path

import pytest

from coord import errors
from tests.public_names import LINES

SOURCE = Path(errors.__file__).parent
OF_RELEASE_1 = next(set(line[1:]) for line in LINES if line[0] == "coord.errors")
"""Each later release has a line of its own."""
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
    "a node or an offline command catches these": (
        "ClusterStopped MalformedBatch MalformedPage TooHighError TooNewError"
    ),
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


class AsRelease1(pickle.Unpickler):
    """Finds only the classes that 1.0 has in `coord.errors`, and notes them."""

    def __init__(self, data: bytes) -> None:
        super().__init__(io.BytesIO(data))
        self.found: list[str] = []

    def find_class(self, module: str, name: str) -> object:
        assert module == "coord.errors"
        assert name == "_remade" or name in OF_RELEASE_1, f"add {name} to `_LATER_CLASSES` in errors.py"
        self.found.append(name)
        return super().find_class(module, name)


def test_the_first_stable_release_can_unpickle_every_error() -> None:
    for name, kind in vars(errors).items():
        if isinstance(kind, type) and issubclass(kind, errors.CoordError):
            unpickler = AsRelease1(pickle.dumps(kind.__new__(kind)))
            assert type(unpickler.load()) is kind
            # A class that is looked up below its base would be missed by a release in which it has another base.
            assert (name in unpickler.found) == (name in OF_RELEASE_1)


def test_a_class_of_a_program_does_not_take_the_place_of_its_namesake() -> None:
    class RefusedInDoubt(errors.OutcomeUnknown):
        pass

    assert RefusedInDoubt in errors.OutcomeUnknown.__subclasses__()
    assert type(pickle.loads(pickle.dumps(errors.RefusedInDoubt("text")))) is errors.RefusedInDoubt
