"""Lets a lock decorate a function, so that each call holds the lock. For both clients.

The lock's names are format strings, which are filled in from the arguments of each call.
"""

from __future__ import annotations

import dataclasses
import inspect
import re
from annotationlib import Format
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial, wraps
from string import Formatter
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, Final, Protocol, cast

from coord.client.fence import Fence
from coord.client.txn import Key

_current: Final[ContextVar[Any]] = ContextVar("lock")
_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+>")
"""Matches the memory address in Python's default `repr`, as in `<Account object at 0x7f...>`."""
_PLACE: Final = "put the lock decorator directly above `def`, below all other decorators"
_FUNCTIONS: Final = FunctionType, BuiltinFunctionType, MethodType, partial
_VARIADIC: Final = frozenset((inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD))


class CurrentLock(Fence, Protocol):
    """The type that `current_lock()` returns: what the held locks of the async and the blocking client share."""

    @property
    def fences(self) -> dict[str | bytes, int]:
        """The fencing token of each name."""

    @property
    def is_lost(self) -> bool:
        """True once the lock is lost, or may be lost."""

    @property
    def remaining_s(self) -> float:
        """Seconds until the lock is lost if no further renewal is acknowledged; 0 once it is lost or released."""

    def export(self) -> str:
        """Return the lock's fence as text, which another process can pass to its writes as `fence=`."""


def current_lock() -> CurrentLock:
    """Return the lock held by the innermost running function that is decorated with a lock, for use as `fence=`."""
    if (lock := _current.get(None)) is None:
        raise RuntimeError(
            "current_lock() works only inside a function that is decorated with @client.lock(…), and only in the "
            "thread that runs it"
        )
    return cast("CurrentLock", lock)


class Locks:
    """A factory that creates the lock for each call of a decorated function, from the formatted names.

    Unlike a lock, it can be pickled together with the function, which joblib and Dask need.
    """

    def __init__(self, named: Callable[[Sequence[str]], Any], remake: Callable[[], Any] | None = None) -> None:
        self.named = named
        self._remake = remake

    def __reduce__(self) -> tuple[Any, ...]:
        # If possible, unpickling creates the lock anew from the unpickled copy of its client. The decorated function
        # may use that same client to take the lock again, and re-entry only works within one client.
        return (_locks_from, (self._remake,)) if self._remake else (Locks, (self.named,))


def _locks_from(remake: Callable[[], Any]) -> Locks:
    return Locks(remake()._with_names, remake)


def decorate[Function: Callable[..., Any]](function: Function, names: Sequence[Key], locks: Locks) -> Function:
    """Return a wrapper that formats `names` with each call's arguments, and holds that lock while `function` runs."""
    _require_function(function)
    formats = [name if isinstance(name, str) else name.decode() for name in names]
    fields = [(text, field) for text in formats for field in _fields_of(text, text)]
    signature = _signature_of(function) if fields else None
    instance = _hidden_instance(function)
    # Check the format fields now, except under Django's `method_decorator`. That first applies the decorator to a dummy
    # `(*args, **kwargs)` function, and then decorates the real method on every call. There, a wrong field can only be
    # detected from the arguments of a call.
    if signature and not instance and not {one.kind for one in signature.parameters.values()} >= _VARIADIC:
        _check_fields(fields, signature.parameters)
    is_async = inspect.iscoroutinefunction(function)
    if not (is_async or hasattr(locks.named(formats), "acquire")):
        raise TypeError(f"a lock of the async client can only decorate an async function, not {function!r:.60}")

    def lock_for(arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
        values = options
        if signature:
            bound = signature.bind(*instance, *arguments, **options)
            bound.apply_defaults()
            values = options | bound.arguments
            _check_fields(fields, values)
        return locks.named([_Formatter().vformat(text, (), values) for text in formats])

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
        # `reset` raises `ValueError` if it runs in another context than `set`, which happens when the garbage collector
        # closes an abandoned coroutine.
        with suppress(ValueError):
            _current.reset(token)


def _require_function(function: object) -> None:
    # Refuse callable objects such as Celery tasks. A Celery worker calls the function inside the task object directly,
    # and would bypass a lock that wraps the object. Cython functions have a type of their own, and are recognized by
    # `__code__`.
    if not (isinstance(function, _FUNCTIONS) or hasattr(type(function), "__code__")):
        raise TypeError(f"a lock can only decorate a function, not {function!r:.60}: {_PLACE}")
    refuse_generator(function, "lock")


def refuse_generator(function: object, held: str) -> None:
    """Raise `TypeError` if a decorator that takes `held`, such as "lock", is applied to a generator function."""
    inner = inspect.unwrap(cast("Any", function))
    if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
        raise TypeError(
            f"{function!r:.80} is a generator, so its body would run after the {held} is released: use a `with` or "
            "`async with` block inside it instead of the decorator"
        )


def _signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the function's signature without annotations, which may refer to classes that are not defined yet."""
    signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.Signature([one.replace(annotation=one.empty) for one in signature.parameters.values()])


def _hidden_instance(function: Callable[..., Any]) -> tuple[object, ...]:
    """Return `(self,)` if `function` comes from Django's `method_decorator`, and otherwise an empty tuple.

    Django passes a bound method that has the signature of the unbound one, so `self` must be supplied when the
    arguments are bound to that signature.
    """
    inner = inspect.unwrap(function, stop=lambda one: isinstance(one, partial))
    method = inner.func if isinstance(inner, partial) else None
    if inspect.ismethod(method) and method.__func__ is getattr(inner, "__wrapped__", None):
        return (method.__self__,)
    return ()


def _fields_of(name: str, text: str) -> Iterator[str]:
    """Yield the replacement fields of the format string `text`, including those nested in format specifications.

    `name` is the whole lock name, for the `ValueError` that a malformed format string raises.
    """
    try:
        parts = list(Formatter().parse(text))
        for *_, conversion in parts:
            Formatter().convert_field("", conversion)
    except ValueError as error:
        raise ValueError(
            f"the lock's name {name!r} is not a valid format string ({error}): for a literal brace, write it twice"
        ) from None
    for _, field, spec, _ in parts:
        if field is not None:
            yield field
            yield from _fields_of(name, spec or "")


def _check_fields(fields: Sequence[tuple[str, str]], parameters: Collection[str]) -> None:
    """Raise `ValueError` unless each format field, such as `user.id`, starts with the name of a parameter."""
    for name, field in fields:
        if re.split(r"[.\[]", field)[0] not in parameters:
            known = ", ".join(parameters) or "it has none"
            raise ValueError(
                f"the lock's name {name!r} contains {{{field}}}, which is not a parameter of the function: use one of "
                f"its parameters ({known})"
            )


class _Formatter(Formatter):
    def get_field(self, field_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        value, key = super().get_field(field_name, args, kwargs)
        if isinstance(value, bytes):
            return value.decode(errors="backslashreplace"), key
        # Refuse values whose text differs between processes, such as dicts, sets and objects that print their address.
        # Each process would silently lock a different name.
        if _shows_dict_or_set(value, set()):
            raise TypeError(
                f"{{{field_name}}} in the lock's name is or contains a dict or a set, whose order can differ between "
                "processes: name single items of it, or pass a sorted list"
            )
        if not isinstance(value, str) and _ADDRESS.search(format(value)):
            kind = type(value).__name__
            raise TypeError(
                f"{{{field_name}}} in the lock's name is of type {kind}, which has no stable string form: use an "
                "attribute that identifies the object, such as its id"
            )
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
