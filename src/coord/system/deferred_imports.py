"""Lets a short command import only the code that it runs, and makes one that goes on running import the rest.

A late import fails once the process has run out of files, and mixes two releases once pip has replaced them. The code
that is still missing then is mostly what handles trouble, such as a lost lock. `catch_up` cannot find an import inside
a function, so import whatever a process may first need after its start at the top of a module. Use `lazy` there if
programs should not load it either.
"""

from __future__ import annotations

import _thread
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from types import LazyImportType
from typing import Final

_CHECK_S: Final = 0.25
_IDLE_CPU_S: Final = 0.005
"""A process that uses less CPU time than this between two checks is waiting. The time since its start would not do as
a sign, because a busy machine would make every command catch up."""
_CHECKS_MAX: Final = 80
"""A process that never waits catches up after this many checks."""
_DEFERRING_PACKAGES: Final = {*sys.stdlib_module_names, "coord", "click", "attr", "attrs"}
"""These are what each command loads. Other libraries import as usual, because they may rely on side effects of that."""
_PUBLIC_PACKAGES: Final = "coord", "coord.testing"
"""Their lazy names are the whole public API, which commands and nodes do not need."""
_HIDDEN_IMPORTS: Final = "_strptime", "ctypes", "encodings.idna", "encodings.unicode_escape"
"""These are imported inside functions, mostly by the standard library, where `catch_up` cannot find them. They are
needed for a certificate's dates, the first line of output, a host's name and a template's strings."""
_lock: Final = _thread.allocate_lock()
_is_command = False


def defer_imports() -> None:
    """Make imports lazy, until the process begins to wait or calls `catch_up`."""
    global _is_command  # noqa: PLW0603
    _is_command = True
    sys.set_lazy_imports("all")
    sys.set_lazy_imports_filter(_is_deferred)
    try:
        _thread.start_new_thread(_catch_up_when_idle, ())
    except RuntimeError:  # the limit on threads is reached
        catch_up()


def is_command() -> bool:
    """Return whether this process is one of coord's commands, and not a program that uses the library."""
    return _is_command


def _is_deferred(importer: str | None, imported: str, *_: object) -> bool:
    package = (importer or "").partition(".")[0]
    # structlog needs asyncio only for its async methods. coord never calls them, so `catch_up` leaves that import out.
    return package in _DEFERRING_PACKAGES or (package, imported) == ("structlog", "asyncio")


def _catch_up_when_idle() -> None:
    for _ in range(_CHECKS_MAX):
        before = time.process_time()
        time.sleep(_CHECK_S)
        if sys.get_lazy_imports() == "normal":
            return
        if time.process_time() - before < _IDLE_CPU_S:
            break
    catch_up()


def catch_up() -> None:
    """Make imports ordinary again, and run the deferred ones. Without `defer_imports`, this does nothing."""
    if _is_command:
        with _lock:
            sys.set_lazy_imports("normal")
            sys.set_lazy_imports_filter(_may_stay_lazy)
            for name in _HIDDEN_IMPORTS:
                with suppress(Exception):  # its first use reports the failure
                    import_module(name)
            with without_extras():
                _import_lazy_names()


@contextmanager
def without_extras() -> Iterator[None]:
    """Keep structlog, if the block imports it, from loading the libraries of features that coord never uses."""
    # A None entry in `sys.modules` makes an import fail.
    unused = {"rich", "greenlet"} - sys.modules.keys()
    sys.modules.update(dict.fromkeys(unused))  # type: ignore[arg-type]
    try:
        yield
    finally:
        for name in unused:
            sys.modules.pop(name, None)


def _may_stay_lazy(importer: str | None, *_: object) -> bool:
    # A command may catch up before it has loaded its modules: while it asks for a password, or on a crowded machine.
    # Nothing would run the `lazy` imports of those modules later.
    return not (importer or "").startswith("coord.") or importer in _PUBLIC_PACKAGES


def _import_lazy_names() -> None:
    """Run the lazy imports of the loaded modules that defer, and of the modules that those bring."""
    seen = set(_PUBLIC_PACKAGES)
    while names := sys.modules.copy().keys() - seen:
        seen |= names
        for module in [sys.modules.get(one) for one in sorted(names) if one.partition(".")[0] in _DEFERRING_PACKAGES]:
            for name, value in list(getattr(module, "__dict__", {}).items()):
                if type(value) is LazyImportType:
                    try:
                        getattr(module, name)
                    except Exception:
                        continue  # A library may be missing. The name stays lazy, so its first use reports that.
