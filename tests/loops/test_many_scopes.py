"""Under asyncio, a call costs no more in a task that has many open scopes, as it has under many locks."""

import asyncio
from contextlib import ExitStack

from coord.loops.on_asyncio import scopes
from coord.loops.on_asyncio.scopes import Scope, is_cancel_pending


def test_the_scopes_are_searched_only_while_one_is_cancelled(monkeypatch):
    visited = []
    is_due = Scope.is_due.fget
    monkeypatch.setattr(Scope, "is_due", property(lambda scope: visited.append(scope) or is_due(scope)))

    async def main():
        with ExitStack() as stack:
            outermost, *_ = [stack.enter_context(Scope()) for _ in range(100)]
            early = Scope()
            early.cancel()
            with early:
                assert is_cancel_pending()
            visited.clear()
            assert not is_cancel_pending()
            assert not visited
            outermost.cancel()
            assert is_cancel_pending()
        assert asyncio.current_task() not in scopes._cancelled

    asyncio.run(main())
