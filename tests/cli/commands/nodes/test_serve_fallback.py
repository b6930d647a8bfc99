"""The default command of the image."""

from __future__ import annotations

import os

import pytest

from coord.cli.commands.nodes.serve import load_settings

FLAGS = {"fallback-client-urls": "http://0.0.0.0:7379"}


def test_a_node_without_settings_for_clients_listens_at_the_fallback() -> None:
    (url,) = load_settings(FLAGS, {"COORD_NAME": "a"}).listen_client_urls
    assert url.is_unspecified


@pytest.mark.parametrize(
    "environ",
    [
        {"COORD_AUTO_TLS": "true"},
        {"COORD_CERT_FILE": "a.crt", "COORD_KEY_FILE": "a.key"},
        {"COORD_CONFIG_FILE": os.devnull, "COORD_DATA_DIR": "data"},
        {"COORD_LISTEN_CLIENT_URLS": "http://127.0.0.1:9"},
    ],
)
def test_the_fallback_opens_no_node_that_variables_have_set_up(environ: dict[str, str]) -> None:
    assert load_settings(FLAGS, environ) == load_settings({}, environ)
