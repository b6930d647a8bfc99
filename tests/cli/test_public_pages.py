"""What `coord endpoint health` learns without a login."""

from __future__ import annotations

import pytest

from coord.cli import public_pages
from coord.observe.metrics import Metrics, render


@pytest.mark.parametrize("is_split", [False, True])
def test_a_member_beside_a_second_cluster_is_not_healthy(is_split: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    metrics = Metrics(server_split_brain=int(is_split), server_id={"a": 1}, server_version={"0.6.0": 1})
    pages = {"/health": '{"health":"true"}', "/metrics": render(metrics)}
    monkeypatch.setattr(public_pages, "get_page", lambda settings, endpoint, path: (200, pages[path]))
    assert public_pages.public_status(None, "n1").health.is_healthy is not is_split
