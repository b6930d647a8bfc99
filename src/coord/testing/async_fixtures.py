"""Runs a test on a simulated cluster, together with its async fixtures.

pytest sets up fixtures before the test, when Trio is not running yet. So pytest is handed a `Deferred` placeholder for
each fixture that needs Trio, and the real values are created inside the Trio run of the test.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from types import TracebackType
from typing import Any, Final

import trio
from attrs import define

from coord.testing.cluster import leaves
from coord.testing.deterministic import run_seeded

ASYNCIO: Final = "a test with coord_cluster runs on Trio; for asyncio, use the fixture coord_endpoints"


@define(eq=False)
class Deferred:
    """A placeholder for the value of a fixture that can only be set up once the test runs in Trio."""

    make: Callable[..., Any]
    given: Mapping[str, Any]
    """The arguments of `make`. Some may be a `Deferred` too."""

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(
            f"cannot access {name} yet, because this async fixture is only set up when the test runs: declare the "
            "fixture as an argument of the test"
        )


def defer(make: Callable[..., Any], given: Mapping[str, Any]) -> Deferred | None:
    """Return a `Deferred` for a fixture that is async or depends on a deferred fixture, and None for any other."""
    if (make.__module__, make.__name__) == ("pytest_trio.plugin", "nursery"):
        return Deferred(_nursery, {})
    is_async = iscoroutinefunction(make) or isasyncgenfunction(make)
    return Deferred(make, given) if is_async or any(isinstance(one, Deferred) for one in given.values()) else None


async def _nursery() -> AsyncIterator[trio.Nursery]:
    """Stands in for the fixture `nursery` of pytest-trio, which has no value outside of a run by pytest-trio."""
    async with trio.open_nursery() as nursery:
        yield nursery
        nursery.cancel_scope.cancel()


def run_test(
    test: Callable[..., Awaitable[None]], names: Collection[str], given: Mapping[str, Any], seed: int, lasts_s: float
) -> None:
    """Set up the fixtures in `given`, and call `test` with those listed in `names`, on Trio and in virtual time."""

    async def main() -> None:
        with trio.fail_after(lasts_s):
            async with AsyncExitStack() as ends:
                values = await _values(given, ends)
                await test(**{name: values[name] for name in names})

    try:
        run_seeded(seed, main)
    except BaseException as error:
        errors = leaves(error)
        if "event loop" in str(errors[0]) or "asyncio" in str(errors[0]):
            errors[0].add_note(ASYNCIO)
        if errors == [error] or len(errors) > 1:
            raise
        raise errors[0] from None


async def _values(given: Mapping[str, Any], ends: AsyncExitStack) -> dict[str, Any]:
    """Return `given` with each `Deferred` replaced by its fixture's value.

    Each fixture is set up only once, and its teardown is registered on `ends`.
    """
    made: dict[Deferred, Any] = {}

    async def value(one: Any) -> Any:
        if not isinstance(one, Deferred):
            return one
        if one not in made:
            arguments = {name: await value(other) for name, other in one.given.items()}
            made[one] = await _enter(_opened(one.make, arguments), ends)
        return made[one]

    return {name: await value(one) for name, one in given.items()}


@asynccontextmanager
async def _opened(make: Callable[..., Any], arguments: Mapping[str, Any]) -> AsyncIterator[Any]:
    """Run a fixture as a context manager, whether it is a function or a generator, and sync or async."""
    if isasyncgenfunction(make):
        async with asynccontextmanager(make)(**arguments) as value:
            yield value
    elif isgeneratorfunction(make):
        with contextmanager(make)(**arguments) as value:
            yield value
    elif iscoroutinefunction(make):
        yield await make(**arguments)
    else:
        yield make(**arguments)


async def _enter(fixture: AbstractAsyncContextManager[Any], ends: AsyncExitStack) -> Any:
    async def end(
        kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if _is_cancelled(error):
            # Pass a cancellation into the fixture. It may come from a nursery in the fixture whose task has failed, and
            # that nursery must catch it to report the failure.
            return await fixture.__aexit__(kind, error, trace)
        # As in pytest, the test's exception is not thrown into the fixture, so the teardown after its `yield` always
        # runs.
        return await fixture.__aexit__(None, None, None)

    value = await fixture.__aenter__()
    ends.push_async_exit(end)
    return value


def _is_cancelled(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(trio.Cancelled) is not None
    return isinstance(error, trio.Cancelled)
