"""The authors that `coord history` shows, and what it says of those that are unknown."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import asdict

from coord.client.admin.authors import Author
from coord.client.admin.writes import AuthorSearch
from coord.client.sync.client import BlockingClient
from coord.client.sync.for_commands import find_authors
from coord.helpers.printable import printable


class Authors:
    """Looks up the authors of one page after the other. Unless they are wanted, it asks nobody and adds nothing."""

    def __init__(self, client: BlockingClient, *, is_wanted: bool) -> None:
        self._client = client
        self._is_wanted = is_wanted
        self._search = AuthorSearch()
        self._known: dict[int, Author] = {}
        self._has_unknown = False

    def load(self, writes: Sequence[tuple[bytes, int]]) -> None:
        """Look up the writes of the next page, each given as a key and a revision."""
        if self._is_wanted:
            self._known = find_authors(self._client, self._search, writes)
            self._has_unknown |= len(self._known) < len(writes)

    def text(self, revision: int) -> str:
        """Return the end of a revision's line. A client chooses its own name, so that may hold any character."""
        if not self._is_wanted:
            return ""
        return f"  by {printable(str(self._known[revision]))}" if revision in self._known else "  author unknown"

    def fields(self, revision: int) -> dict[str, Any]:
        """Return the same for JSON."""
        author = self._known.get(revision)
        return {"author": author and asdict(author)} if self._is_wanted else {}

    def notes(self) -> list[str]:
        """Return the sentence that explains unknown authors, if there are any."""
        return [printable(f"Where the author is unknown, {self._search.why_unknown}.")] if self._has_unknown else []

    def summary(self) -> dict[str, Any]:
        """Return the same for JSON."""
        return {"silent": {one.name: one.reason for one in self._search.silent}} if self._is_wanted else {}
