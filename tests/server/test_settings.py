"""What a node says about its addresses when it starts."""

import pytest

from coord.config import load
from coord.observe.log import RecordingLog
from coord.server.settings import log_settings


@pytest.mark.parametrize(
    ("url", "ca", "is_exposed"),
    [("https://10.0.0.1:7379", "a", False), ("https://10.0.0.1:7379", None, True), ("http://10.0.0.1:7379", "a", True)],
)
def test_only_a_port_without_certificates_is_called_exposed(url: str, ca: str | None, is_exposed: bool) -> None:
    flags = {"listen-client-urls": url, "cert-file": "c", "key-file": "k", "trusted-ca-file": ca}
    log = RecordingLog()
    log_settings(load({**flags, "insecure": True}, {}, str), log)
    assert log.of("config.bind.exposed") == [{"url": url}] * is_exposed
