"""Each argument of each public call is given values of wrong types, and the error must name it."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import make_dataclass
from typing import Any

import pytest
import trio

import coord
from coord.client.arguments import checked

RIGHT: dict[str, Any] = {
    "Key": "k",
    "str": "read",
    "bytes": b"v",
    "int": 1,
    "float": 1,
    "Pairs": {"k": b"v"},
    "Mapping": {},
    "Sequence": ["a"],
    "Iterable": [],
    "Callable": print,
    "type": make_dataclass("Empty", []),
    "held.LockRequest": coord.version("k") == 0,
}
WRONG: list[tuple[object, str]] = [
    (object(), "^$"),
    ([object()], "^$"),
    ("5", "str|Key|Policy"),
    (b"5", r"bytes|Key|\[float"),
    (1.5, "^float"),
    (5, "^float|int|AlarmType"),
]
"""Each value, and the annotations that allow it."""


def calls_of(client: Any) -> Iterator[Callable[..., Any]]:
    yield from (coord.connect, coord.connect_sync, coord.op.put, coord.op.delete, coord.op.txn, coord.version)
    session = client.session()
    recipes = client.queue("q"), client.barrier("b"), client.supervisor(), client.discover("api")
    for one in (client, session, session.register("api", "a:1"), *recipes):
        for name, _ in inspect.getmembers(type(one), inspect.isfunction):
            if not name.startswith("_"):
                yield getattr(one, name)


async def outcome_of(call: Callable[..., Any], *arguments: object, **options: object) -> object:
    try:
        result = call(*arguments, **options)
        if inspect.iscoroutine(result):
            with trio.fail_after(5):
                return await result
        return result.__enter__() if call.__name__ == "use" else result
    except Exception as error:
        return error


async def unexplained(client: Any) -> list[str]:
    right = RIGHT | dict.fromkeys(("Session", "BlockingSession"), client.session())
    found = []
    for call in calls_of(client):
        parameters = [one for one in inspect.signature(call).parameters.values() if one.kind is not one.VAR_KEYWORD]
        needed = [one for one in parameters if one.default is one.empty and one.kind is not one.VAR_POSITIONAL]
        given = {one.name: right.get(one.annotation.partition("[")[0]) for one in needed}
        for one in parameters:
            for value, allowed in WRONG:
                if one.name == "fence" or re.search(f"^bool|{allowed}", one.annotation):
                    continue
                if one.kind is one.VAR_POSITIONAL:
                    outcome = await outcome_of(call, *given.values(), value)
                else:
                    outcome = await outcome_of(call, **{**given, one.name: value})
                if not (isinstance(outcome, TypeError | ValueError) and re.search(rf"\b{one.name}\b", str(outcome))):
                    found.append(f"{call.__qualname__}({one.name}={value!r}): {outcome!r}")
                    break
    return found


@pytest.mark.slow
def test_a_wrong_type_gets_the_name_of_its_argument(coord_endpoints: str) -> None:
    async def test() -> list[str]:
        async with coord.connect(coord_endpoints) as client:
            with coord.connect_sync(coord_endpoints) as blocking:
                return await unexplained(client) + await unexplained(blocking)

    found = trio.run(test)
    assert not found, "\n".join(found)


def test_what_is_close_enough_to_its_annotation_passes() -> None:
    def call(names: Iterable[str], password: str = "", *, keep: bool = False, ttl: int = 10) -> object:
        return list(names), password, keep

    loose: Any = checked(call)
    assert loose(iter("ab"), None, keep=1) == (["a", "b"], "", 1)
    assert loose({"a"}, password=False, ttl=1e3) == (["a"], "", False)
    with pytest.raises(TypeError, match=r"^ttl must be an integer, not None$"):
        loose([], ttl=None)
    with pytest.raises(TypeError, match=r"^ttl must be an integer, not bool$"):
        loose([], ttl=True)
    with pytest.raises(TypeError, match=r"^password must be str, not bytes$"):
        loose([], b"secret")
    with pytest.raises(TypeError, match="unexpected keyword argument 'tll'"):
        loose([], tll=5)


def test_a_checked_call_is_still_async_for_mocks() -> None:
    assert inspect.iscoroutinefunction(coord.Client.lease_grant)


@pytest.mark.parametrize("name", ["prefix", "limit", "revision", "sort_order"])
def test_text_is_no_option_of_a_range(name: str) -> None:
    options: Any = {name: "jobs/"}
    with pytest.raises(TypeError, match=f"^{name} must be"):
        coord.op.get("", **options)


def test_a_union_is_checked_only_if_all_its_members_are_known() -> None:
    def call(other: complex | None, name: str | None = None) -> object:
        return other

    loose: Any = checked(call)
    assert loose(1j) == 1j
    with pytest.raises(TypeError, match=r"^name must be str, not int$"):
        loose(None, 5)
