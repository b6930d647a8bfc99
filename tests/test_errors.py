"""Errors can be pickled and copied, as process pools and task queues do."""

from __future__ import annotations

import copy
import importlib
import inspect
import pickle
import pkgutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from multiprocessing import get_context
from typing import Any

import pytest

import coord.client
import coord.protocol
import coord.transport
from coord import errors
from coord.errors import Code, CoordError, DiskFullError, LockLost, LockTimeout, OverLimit, PutsFailed, Unavailable
from coord.transport.link import LinkClosed, LinkEnd

SAMPLES: dict[type[CoordError], Callable[[], CoordError]] = {
    PutsFailed: lambda: PutsFailed("one of two failed", [7, Unavailable("no leader")]),
    LinkClosed: lambda: LinkClosed(1006, "reset", LinkEnd.BROKEN),
    OverLimit: lambda: OverLimit(1.5),
}
"""Errors with the arguments that the code gives them."""

WAYS: dict[str, Callable[[Any], Any]] = {
    **{f"pickle {n}": lambda error, n=n: pickle.loads(pickle.dumps(error, n)) for n in range(6)},
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
}


def classes(kind: type[CoordError] = CoordError) -> Iterator[type[CoordError]]:
    """Yield all of coord's errors, wherever they are defined."""
    yield kind
    for one in kind.__subclasses__():
        yield from classes(one)


@cache
def error_classes() -> list[type[CoordError]]:
    """Return all errors that a program can meet, without those defined by tests."""
    for package in (coord.client, coord.protocol, coord.transport):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            importlib.import_module(module.name)
    return sorted({kind for kind in classes() if _is_ours(kind)}, key=lambda kind: kind.__qualname__)


def _is_ours(kind: type[CoordError]) -> bool:
    return getattr(sys.modules.get(kind.__module__), kind.__name__, None) is kind and kind.__module__[:6] == "coord."


def sample(kind: type[CoordError]) -> CoordError:
    if kind in SAMPLES:
        return SAMPLES[kind]()
    try:
        return kind("what happened")
    except TypeError:
        # The constructor takes other arguments, and keeps them as attributes.
        error = kind.__new__(kind, "what happened")
        for name in inspect.signature(kind).parameters:
            setattr(error, name, [name])
        return error


def shown(error: Any) -> Any:
    """Return everything visible of an error, to compare two errors: by themselves they are never equal."""
    if isinstance(error, BaseException):
        return type(error), str(error), error.args, {name: shown(value) for name, value in vars(error).items()}
    if isinstance(error, list | tuple):
        return [shown(one) for one in error]
    return error


def caused(error: CoordError, cause: BaseException) -> CoordError:
    try:
        raise error from cause
    except CoordError as raised:
        return raised


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_every_error_survives_pickle_and_copy(way: Callable[[Any], Any]) -> None:
    for kind in error_classes():
        round_trip(sample(kind), way)


def round_trip(error: CoordError, way: Callable[[Any], Any]) -> None:
    error.add_note("and what else")
    error.tried = ["n1", "n2"]  # type: ignore[attr-defined]  # programs add attributes too
    travelled = way(caused(error, ConnectionResetError(104, "Connection reset by peer")))
    assert shown(travelled) == shown(error)
    assert type(travelled.__cause__).__name__ == "ConnectionResetError"
    assert str(travelled.__cause__) == "[Errno 104] Connection reset by peer"
    assert shown(way(travelled)) == shown(error)


def test_the_tested_errors_include_every_class_of_the_module() -> None:
    of_the_module = {kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, CoordError)}
    assert of_the_module <= set(error_classes())
    assert len(of_the_module) >= 40


@pytest.mark.parametrize(
    ("kind", "code"), [(errors.OutcomeUnknown, Code.UNAVAILABLE), (errors.AnswerGone, Code.OUT_OF_RANGE)]
)
def test_a_write_that_may_be_applied_shares_only_its_code_with_a_refusal(kind: Any, code: Code) -> None:
    refusal = errors.ApiError.from_wire([str(code), "text", []])
    assert type(refusal).__name__ == code
    assert kind("text")._to_wire() == [str(code), "text", [kind.__name__]]
    assert type(errors.ApiError.from_wire(kind("text")._to_wire())) is kind


def test_no_error_inherits_from_one_that_promises_more() -> None:
    of_writes = errors.OutcomeUnknown, errors.AnswerGone
    refusals = tuple(kind for kind in errors.ApiError.__subclasses__() if kind not in of_writes)
    for kind in error_classes():
        assert not (issubclass(kind, of_writes) and issubclass(kind, refusals)), kind
        assert not (issubclass(kind, errors.LockUnreachable) and issubclass(kind, TimeoutError)), kind


class Odd(LockTimeout):
    """An error of a program, whose constructor does not take a text."""

    def __init__(self, seconds: int, *, who: str) -> None:
        super().__init__(f"{who} waited {seconds} s")
        self.who = who


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_a_subclass_of_a_program_survives_pickling(way: Callable[[Any], Any]) -> None:
    assert shown(way(Odd(3, who="me"))) == shown(Odd(3, who="me"))
    made = type("Deeper", (type("Made", (LockLost,), {}),), {})("by its name")
    assert shown(way(made)) == shown(made)


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_details_and_code_survive_pickling(way: Callable[[Any], Any]) -> None:
    error = errors.Compacted("gone", 17, code=Code.ABORTED)
    travelled = way(error)
    assert (travelled.compact_revision, travelled.code, travelled._to_wire()) == (17, Code.ABORTED, error._to_wire())


class FailsToUnpickle(Exception):
    """An error like those of some libraries: it can be pickled, but unpickling it raises."""

    def __init__(self, first: int, second: int) -> None:
        super().__init__(f"{first} and {second}")


def test_no_cause_keeps_an_error_from_being_pickled() -> None:
    group = ExceptionGroup("several", [FailsToUnpickle(1, 2), Unavailable("no leader")])
    travelled = pickle.loads(pickle.dumps(caused(LockLost("a"), group)))
    assert "several" in str(travelled.__cause__)
    assert "no leader" in str(travelled.__cause__)
    first = LockLost("first")
    second = LockLost("second")
    first.__cause__ = second
    second.__cause__ = first
    travelled = pickle.loads(pickle.dumps(first))
    assert str(travelled.__cause__) == "second"
    assert travelled.__cause__.__cause__ is travelled


def fail() -> None:
    raise caused(Odd(3, who="a worker"), FailsToUnpickle(1, 2))


@pytest.mark.slow
def test_an_error_of_a_worker_process_reaches_its_parent() -> None:
    with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
        with pytest.raises(LockTimeout, match="a worker waited 3 s") as caught:
            pool.submit(fail).result(60)
        assert isinstance(caught.value, Odd)
        assert "1 and 2" in str(caught.value.__cause__)
        # The pool still works.
        assert pool.submit(str, DiskFullError("full")).result(60) == "full"


def test_importing_coord_makes_its_errors_available() -> None:
    program = "import coord; print(coord.errors.LockLost.__name__)"
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60)
    assert run.stdout == "LockLost\n"
