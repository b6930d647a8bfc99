"""Holds a lock during each call of a function. The lock's names are made from the arguments. For both clients."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from string import Formatter
from typing import Any, Final, Protocol, TypeVar, cast

from coord.client.fence import Fence
from coord.client.txn import Key

Function = TypeVar("Function", bound=Callable[..., Any])
_current: Final[ContextVar[Any]] = ContextVar("lock")
_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+>")
"""As in the default text of an object."""
_PLACE: Final = "write the lock directly above `def`, below other decorators"


class CurrentLock(Fence, Protocol):
    """What the locks of both clients have in common."""

    @property
    def fences(self) -> dict[str | bytes, int]:
        """The fencing token of each name."""

    @property
    def is_lost(self) -> bool:
        """True once it is lost, or may be lost."""

    def export(self) -> str:
        """Return its fence as text for another process."""


def current_lock() -> CurrentLock:
    """Return the lock of the innermost running function that a lock decorates, for `fence=`."""
    if (lock := _current.get(None)) is None:
        raise RuntimeError("current_lock() works only inside a function with @client.lock(…), and in its thread")
    return cast("CurrentLock", lock)


def decorate(function: Function, names: Sequence[Key], lock_of: Callable[[Sequence[str]], Any]) -> Function:
    """Return a function that enters `lock_of` the formatted names around `function`."""
    _require_function(function)
    signature = inspect.signature(function)
    formats = [name if isinstance(name, str) else name.decode() for name in names]
    for text in formats:
        _check_fields(text, text, signature)
    is_async = inspect.iscoroutinefunction(function)
    if not (is_async or hasattr(lock_of(formats), "acquire")):
        raise TypeError(f"a lock of the async client decorates only an async function, not {function!r:.60}")

    def lock_for(arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
        bound = signature.bind(*arguments, **options)
        bound.apply_defaults()
        return lock_of([_Formatter().vformat(text, (), bound.arguments) for text in formats])

    async def call_async(*arguments: Any, **options: Any) -> Any:
        async with lock_for(arguments, options) as lock:
            with _as_current(lock):
                return await function(*arguments, **options)

    def call(*arguments: Any, **options: Any) -> Any:
        with lock_for(arguments, options) as lock, _as_current(lock):
            result = function(*arguments, **options)
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(f"{function!r:.80} has returned a coroutine, which would run without the lock: {_PLACE}")
        return result

    return cast("Function", wraps(function)(call_async if is_async else call))


@contextmanager
def _as_current(lock: object) -> Iterator[None]:
    token = _current.set(lock)
    try:
        yield
    finally:
        _current.reset(token)


def _require_function(function: object) -> None:
    # A worker of Celery calls the function inside its task object, and would pass a lock around that object by.
    if not (inspect.isfunction(function) or inspect.ismethod(function) or isinstance(function, partial)):
        raise TypeError(f"a lock decorates a function, not {function!r:.60}: {_PLACE}")
    inner = inspect.unwrap(function)
    if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
        raise TypeError(f"{function!r:.80} yields, so it would run after the release: enter the lock inside it")


def _check_fields(name: str, text: str, signature: inspect.Signature) -> None:
    """Raise `ValueError` unless each field in `text` begins with a parameter."""
    try:
        fields = [parts[1:] for parts in Formatter().parse(text) if parts[1] is not None]
    except ValueError as error:
        raise ValueError(f"the lock's name {name!r} is no format string ({error}): double a brace to keep it") from None
    for field, spec, conversion in fields:
        if re.split(r"[.\[]", field or "")[0] not in signature.parameters or conversion not in (None, "s", "r", "a"):
            known = ", ".join(signature.parameters) or "it has none"
            raise ValueError(f"the lock's name {name!r} has {{{field}}}: name a parameter of the function ({known})")
        _check_fields(name, spec or "", signature)


class _Formatter(Formatter):
    def get_field(self, field_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        value, key = super().get_field(field_name, args, kwargs)
        if isinstance(value, bytes):
            return value.decode(errors="backslashreplace"), key
        # Each process would take another lock, and nothing would tell.
        if isinstance(value, set | frozenset):
            raise TypeError(f"{{{field_name}}} is a set, whose order differs between processes: sort it")
        if not isinstance(value, str) and _ADDRESS.search(format(value)):
            kind = type(value).__name__
            raise TypeError(f"{{{field_name}}} is of the class {kind}, which has no text for a lock's name: use its id")
        return value, key
