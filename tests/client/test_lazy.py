"""Names that are loaded at their first use are those of their modules."""

from __future__ import annotations

import subprocess
import sys

import pytest

from coord.client import responses
from coord.client.admin import responses as admin_responses


def test_responses_offers_those_for_administration() -> None:
    assert responses.StatusResponse is admin_responses.StatusResponse


def test_a_star_imports_all_responses() -> None:
    assert {"PutResponse", "StatusResponse"} <= {*responses.__all__}


@pytest.mark.slow
@pytest.mark.parametrize("opens", ["coord.connect(URL)", "coord.connect_sync(URL, timeout=0.001).get('a')"])
def test_a_program_needs_no_file_for_the_response_to_a_call(opens: str) -> None:
    script = f"""
import contextlib, resource, socket
import coord
from coord.client import methods, responses
with socket.socket() as unused, contextlib.suppress(coord.errors.CoordError):
    unused.bind(("127.0.0.1", 0))
    URL = "127.0.0.1:%d" % unused.getsockname()[1]
    {opens}
resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
responses.CompactResponse, methods.held.LocksResponse
"""
    subprocess.run([sys.executable, "-c", script], check=True)


@pytest.mark.parametrize("name", ["Nothing", "__path__", "_private"])
def test_responses_offers_no_other_name(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admin_responses, "_private", 1, raising=False)
    with pytest.raises(AttributeError, match=r"'coord\.client\.responses' has no attribute"):
        getattr(responses, name)
