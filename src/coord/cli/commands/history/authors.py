"""Looks up and formats the author of each revision (the client that wrote it) for `coord history`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import asdict

from coord.client.admin.authors import Author
from coord.client.admin.writes import AuthorSearch
from coord.client.sync.client import BlockingClient
from coord.client.sync.for_commands import run_steps
from coord.text.printable import printable


class Authors:
    """Looks up who wrote the revisions of a history listing, one page at a time.

    If `is_wanted` is false, it sends no requests and adds nothing to the output.
    """

    def __init__(self, client: BlockingClient, *, is_wanted: bool) -> None:
        self._client = client
        self._is_wanted = is_wanted
        self._search = AuthorSearch()
        self._known: dict[int, Author] = {}
        self._has_unknown = False

    def load(self, writes: Sequence[tuple[bytes, int]]) -> None:
        """Look up the authors of the next page of `writes`, each given as a key and a revision."""
        if self._is_wanted:
            self._known = run_steps(self._client, self._search.find(writes))
            self._has_unknown |= len(self._known) < len(writes)

    def text(self, revision: int) -> str:
        """Return the suffix "by AUTHOR" or "author unknown" for a revision's line.

        The author is escaped, because a client chooses its own name and may put any character in it.
        """
        if not self._is_wanted:
            return ""
        return f"  by {printable(str(self._known[revision]))}" if revision in self._known else "  author unknown"

    def fields(self, revision: int) -> dict[str, Any]:
        """Return the `author` field for a revision's JSON object, or an empty dict if authors are not wanted."""
        author = self._known.get(revision)
        return {"author": author and asdict(author)} if self._is_wanted else {}

    def notes(self) -> list[str]:
        """Return a sentence that explains why some authors are unknown, or an empty list if all were found."""
        return [printable(f"Where the author is unknown, {self._search.why_unknown}.")] if self._has_unknown else []

    def summary(self) -> dict[str, Any]:
        """Return the JSON field `silent`: the members that did not answer the author lookup, and why."""
        return {"silent": {one.name: one.reason for one in self._search.silent}} if self._is_wanted else {}
