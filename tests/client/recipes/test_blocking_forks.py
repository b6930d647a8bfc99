"""S21: in a forked child, a view follows the cluster again however the child reads it."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass

from tests.client.recipes.blocking_rig import a_client, served, wait_until


@dataclass(frozen=True)
class Limits:
    rate: int = 100


def child_sees(is_changed: Callable[[], bool], change: Callable[[], object]) -> bool:
    """Fork, make a change in the parent, and return whether the child sees it by polling."""
    child = os.fork()
    if not child:
        status = 1
        try:
            wait_until(is_changed)
            status = 0
        finally:
            os._exit(status)
    change()
    return os.waitpid(child, 0)[1] == 0


def test_a_child_that_only_reads_the_current_settings_sees_changes() -> None:
    with served() as (_, listener), a_client(listener) as client, client.settings("api", Limits) as settings:
        assert child_sees(lambda: settings.current.rate == 7, lambda: client.put("api/rate", b"7"))


def test_a_child_that_only_lists_instances_sees_changes() -> None:
    with served() as (_, listener), a_client(listener) as client, client.discover("api") as api:
        lease = client.lease_grant(60, lease=0xABC).id
        assert child_sees(
            lambda: len(api) == 1 and not api.is_stale,
            lambda: client.put("api/instance/abc", b'{"address": "a:1"}', lease=lease),
        )
