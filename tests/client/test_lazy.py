"""Names that are loaded at their first use are those of their modules."""

from __future__ import annotations

import pytest

from coord.client import admin_responses, history, responses
from coord.client.lazy import LazyModule


def test_a_lazy_module_has_the_names_of_the_real_one() -> None:
    lazy = LazyModule("coord.client.history")
    assert lazy.HistoryResponse is history.HistoryResponse
    assert not hasattr(lazy, "Nothing")


def test_responses_offers_those_for_administration() -> None:
    assert responses.StatusResponse is admin_responses.StatusResponse


@pytest.mark.parametrize("name", ["Nothing", "__path__", "_private"])
def test_responses_offers_no_other_name(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admin_responses, "_private", 1, raising=False)
    with pytest.raises(AttributeError, match=r"'coord\.client\.responses' has no attribute"):
        getattr(responses, name)
