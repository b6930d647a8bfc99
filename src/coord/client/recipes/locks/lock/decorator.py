"""Holds a lock during each call of a function. The lock's names are made from the arguments. For both clients."""

from __future__ import annotations

import dataclasses
import inspect
import re
import sys
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache, partial, wraps
from string import Formatter
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final, Protocol, TypeVar, cast

from coord.client.fence import Fence
from coord.client.program.log import warn
from coord.client.txn import Key

Function = TypeVar("Function", bound=Callable[..., Any])
_current: Final[ContextVar[Any]] = ContextVar("lock")
_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+>")
"""As in the default text of an object."""
_PLACE: Final = "write the lock directly above `def`, below other decorators"
_FUNCTIONS: Final = FunctionType, BuiltinFunctionType, MethodType, partial
_VARIADIC: Final = frozenset((inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD))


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


class Locks:
    """Makes the lock of each call. Unlike a lock, it can be pickled with a function, as joblib and Dask need."""

    def __init__(self, named: Callable[[Sequence[str]], Any], remake: Callable[[], Any] | None = None) -> None:
        self.named = named
        self._remake = remake

    def __reduce__(self) -> tuple[Any, ...]:
        # The lock is made anew by the copy of its client. The function may use that client too, and enter again.
        return (_locks_from, (self._remake,)) if self._remake else (Locks, (self.named,))


def _locks_from(remake: Callable[[], Any]) -> Locks:
    return Locks(remake()._with_names, remake)


def decorate(function: Function, names: Sequence[Key], locks: Locks) -> Function:
    """Return a function that holds the lock of the formatted names around `function`."""
    _require_function(function)
    formats = [name if isinstance(name, str) else name.decode() for name in names]
    fields = [(text, field) for text in formats for field in _fields_of(text, text)]
    signature = _signature_of(function) if fields else None
    instance = _hidden_instance(function)
    # Django's `method_decorator` first tries a decorator on a function that takes anything, and then decorates the
    # method at each call. Only that call's arguments can show a wrong field.
    if signature and not instance and not {one.kind for one in signature.parameters.values()} >= _VARIADIC:
        _check_fields(fields, signature.parameters)
    is_async = inspect.iscoroutinefunction(function)
    if not (is_async or hasattr(locks.named(formats), "acquire")):
        raise TypeError(f"a lock of the async client decorates only an async function, not {function!r:.60}")

    def lock_for(arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
        values = options
        if signature:
            bound = signature.bind(*instance, *arguments, **options)
            bound.apply_defaults()
            values = options | bound.arguments
            _check_fields(fields, values)
        return locks.named([_Formatter(text).vformat(text, (), values) for text in formats])

    async def call_async(*arguments: Any, **options: Any) -> Any:
        async with lock_for(arguments, options) as lock:
            with _as_current(lock):
                return await function(*arguments, **options)

    def call(*arguments: Any, **options: Any) -> Any:
        with lock_for(arguments, options) as lock, _as_current(lock):
            result = function(*arguments, **options)
        if isinstance(result, Coroutine):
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
        # The garbage collector destroys an abandoned coroutine in another context.
        with suppress(ValueError):
            _current.reset(token)


def _require_function(function: object) -> None:
    # A worker of Celery calls the function inside its task object, and would pass a lock around that object by.
    # Cython's functions have a class of their own, with `__code__`.
    if not (isinstance(function, _FUNCTIONS) or hasattr(type(function), "__code__")):
        raise TypeError(f"a lock decorates a function, not {function!r:.60}: {_PLACE}")
    inner = inspect.unwrap(cast("Any", function))
    if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
        raise TypeError(f"{function!r:.80} yields, so it would run after the release: enter the lock inside it")


def _signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the parameters without their annotations, which may name classes that do not exist yet."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    else:
        signature = inspect.signature(function)
    return inspect.Signature([one.replace(annotation=one.empty) for one in signature.parameters.values()])


def _hidden_instance(function: Callable[..., Any]) -> tuple[object, ...]:
    """Return `self` under Django's `method_decorator`, which passes a bound method with the unbound one's signature."""
    inner = inspect.unwrap(function, stop=lambda one: isinstance(one, partial))
    method = inner.func if isinstance(inner, partial) else None
    if inspect.ismethod(method) and method.__func__ is getattr(inner, "__wrapped__", None):
        return (method.__self__,)
    return ()


def _fields_of(name: str, text: str) -> Iterator[str]:
    """Yield the fields in `text`, which is the name or a format specification in it."""
    try:
        parts = list(Formatter().parse(text))
        for *_, conversion in parts:
            Formatter().convert_field("", conversion)
    except ValueError as error:
        raise ValueError(f"the lock's name {name!r} is no format string ({error}): double a brace to keep it") from None
    for _, field, spec, _ in parts:
        if field is not None:
            yield field
            yield from _fields_of(name, spec or "")


def _check_fields(fields: Sequence[tuple[str, str]], parameters: Collection[str]) -> None:
    """Raise `ValueError` unless each field begins with a parameter."""
    for name, field in fields:
        if re.split(r"[.\[]", field)[0] not in parameters:
            known = ", ".join(parameters) or "it has none"
            raise ValueError(f"the lock's name {name!r} has {{{field}}}: name a parameter of the function ({known})")


class _Formatter(Formatter):
    def __init__(self, name: str) -> None:
        self._name = name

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
        # Not refused, and not sorted: processes of earlier releases must take the same lock.
        if _shows_dict_or_set(value, set()):
            _warn_once(self._name, field_name)
        return value, key


def _shows_dict_or_set(value: object, seen: set[int]) -> bool:
    if isinstance(value, Mapping | Set):
        return True
    if isinstance(value, list | tuple):
        parts = value
    elif dataclasses.is_dataclass(type(value)) and (seen or type(value).__str__ is object.__str__):
        parts = [getattr(value, one.name, None) for one in dataclasses.fields(cast("Any", value)) if one.repr]
    else:
        return False
    if id(value) in seen:
        return False
    seen.add(id(value))
    return any(_shows_dict_or_set(part, seen) for part in parts)


@lru_cache(maxsize=1024)
def _warn_once(name: str, field: str) -> None:
    """Warn once for a process, and not for a function: Django's `method_decorator` decorates anew for each call."""
    warn(
        f"{{{field}}} in the lock's name {name!r} has a dict or a set in it, "
        "so equal values in another order take another lock: use single items of it, or sort it"
    )
