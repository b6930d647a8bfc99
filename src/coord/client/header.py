"""Defines the `Header` class that every response carries. `responses.py` re-exports it."""

from __future__ import annotations

from attrs import frozen

from coord.types import Revision


@frozen
class Header:
    """The member that answered, and the revision of the store after the request."""

    cluster_id: int
    member_id: int
    revision: Revision
    raft_term: int
