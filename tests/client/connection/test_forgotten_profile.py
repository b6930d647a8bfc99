"""A program that was started without its profile is told of `COORD_PROFILE`."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest
import trio

import coord
from coord.client.connection.endpoints import ENDPOINTS_DEFAULT, Rotation, parse_endpoints
from coord.command_base.errors import describe_error
from coord.errors import ConnectionCause, InvalidArgument, Kind
from tests.cli.runners import node


@pytest.mark.parametrize(
    ("endpoint", "cause", "is_told"),
    [
        (ENDPOINTS_DEFAULT, ConnectionCause.UNREACHABLE, True),
        ("n1:1", ConnectionCause.UNREACHABLE, False),
        ("n1:1", ConnectionCause.TLS_REQUIRED, True),
        ("n1:1", ConnectionCause.CERTIFICATE_REQUIRED, True),
        ("n1:1", ConnectionCause.CERTIFICATE_REFUSED, True),
    ],
)
def test_only_what_a_profile_mends_names_it(endpoint: str, cause: ConnectionCause, is_told: bool) -> None:
    def tells(*, lacks_profile: bool, was_reached: bool) -> bool:
        rotation = Rotation(parse_endpoints(endpoint), Random(), lacks_profile=lacks_profile, was_reached=was_reached)
        rotation.failed(rotation.endpoints[0], "no", cause)
        return "COORD_PROFILE" in str(rotation.error("failed"))

    assert tells(lacks_profile=True, was_reached=False) == is_told
    assert not tells(lacks_profile=True, was_reached=True)
    assert not tells(lacks_profile=False, was_reached=False)


@pytest.mark.parametrize("endpoint", [ENDPOINTS_DEFAULT, "n1:1"])
def test_only_the_default_endpoint_gets_the_advice_to_list_the_nodes(endpoint: str) -> None:
    rotation = Rotation(parse_endpoints(endpoint), Random(), lacks_profile=True)
    rotation.failed(rotation.endpoints[0], "no", ConnectionCause.TLS_REQUIRED)
    assert ("COORD_ENDPOINTS" in str(rotation.error("failed"))) == (endpoint == ENDPOINTS_DEFAULT)


def test_the_command_names_both_variables_when_no_node_answers() -> None:
    rotation = Rotation(parse_endpoints(ENDPOINTS_DEFAULT), Random())
    rotation.failed(rotation.endpoints[0], "no")
    assert "COORD_ENDPOINTS or COORD_PROFILE" in describe_error(rotation.error("failed"))[1]


@pytest.mark.slow
def test_both_clients_name_it_when_a_login_is_missing(tmp_path: Path) -> None:
    async def read(profile: str | None) -> None:
        async with coord.connect(server.endpoint, timeout=60, profile=profile) as client:
            await client.get("k")

    def read_blocking(profile: str | None) -> None:
        with coord.connect_sync(server.endpoint, timeout=60, profile=profile) as client:
            client.get("k")

    with node(tmp_path) as server, coord.connect_sync(server.endpoint, timeout=60) as admin:
        admin.user_add("root", "secret")
        admin.user_grant("root", "root")
        admin.auth_enable(insecure=True)
        for call in (read_blocking, lambda profile: trio.run(read, profile)):
            for profile in (None, ""):
                with pytest.raises(InvalidArgument) as refused:
                    call(profile)
                assert refused.value.kind is Kind.NO_LOGIN
                assert ("COORD_PROFILE" in str(refused.value)) == (profile is None)
