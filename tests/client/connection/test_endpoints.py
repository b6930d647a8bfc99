"""How endpoints are written, in which order they are tried, and how long the client pauses between tries."""

from __future__ import annotations

from random import Random

import pytest

import coord
from coord.client.connection.endpoints import (
    BACKOFF_MAX_S,
    REFUSAL_PAUSE_MAX_S,
    Endpoint,
    Rotation,
    backoff_s,
    parse_endpoint,
    parse_endpoints,
    refusal_pause_s,
)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("n1", Endpoint("n1", 7379)),
        ("n1:80", Endpoint("n1", 80)),
        (" 127.0.0.1:7379 ", Endpoint("127.0.0.1", 7379)),
        ("[::1]", Endpoint("::1", 7379)),
        ("[fe80::1%eth0]:80", Endpoint("fe80::1%eth0", 80)),
        ("http://n1:80/", Endpoint("n1", 80)),
        ("ws://n1", Endpoint("n1", 7379)),
        ("HTTPS://[::1]:80", Endpoint("::1", 80, is_tls=True)),
        ("wss://n1:1", Endpoint("n1", 1, is_tls=True)),
    ],
)
def test_an_endpoint_is_written_in_any_of_these_ways(text: str, expected: Endpoint) -> None:
    assert parse_endpoint(text) == expected
    assert parse_endpoint(str(expected)) == Endpoint(expected.host, expected.port)


@pytest.mark.parametrize(
    "text",
    [
        "",
        ":80",
        "n1:",
        "n1:0",
        "n1:65536",
        "n1:-1",
        "n1:80x",
        "n1:²",
        "::1:80",
        "[::1",
        "[::1]80",
        "ftp://n1",
        "/path",
        "n1:/path",
    ],
)
def test_a_malformed_endpoint_is_refused_with_its_text(text: str) -> None:
    with pytest.raises(ValueError, match="endpoint"):
        parse_endpoint(text)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("a:1 b:2", "with commas"),
        ("n1 n2", "with commas"),
        ("http://a:1\nhttp://b:2", "with commas"),
        ("[::1]:1\t[::2]:2", "with commas"),
        ("n1:1:2", "is not a port"),
        ("fe80::1%eth0", "an IPv6 address must be written as"),
    ],
)
def test_only_an_ipv6_address_is_told_to_use_brackets(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        parse_endpoints(text)


@pytest.mark.parametrize("text", ["n1/coord", "n1:80/coord/", "https://n1/a:b", "ws://[::1]:80/infra/coord"])
def test_an_endpoint_with_a_path_is_told_what_a_gateway_needs(text: str) -> None:
    with pytest.raises(ValueError, match="cannot have a path; a gateway needs a name or a port of its own for coord"):
        parse_endpoint(text)


@pytest.mark.parametrize("text", ["/run/coord.sock", "unix:/run/coord.sock"])
def test_a_file_is_not_taken_for_a_gateway(text: str) -> None:
    with pytest.raises(ValueError, match="expected host:port"):
        parse_endpoint(text)


def test_endpoints_come_as_a_list_or_a_text_and_are_kept_once() -> None:
    expected = [Endpoint("a", 7379), Endpoint("b", 1)]
    assert parse_endpoints("a, b:1,,a:7379") == expected
    assert parse_endpoints(["a", "http://b:1", "a"]) == expected
    for nothing in ("", " , ", []):
        with pytest.raises(ValueError, match="no endpoint"):
            parse_endpoints(nothing)


def test_backoff_grows_is_bounded_and_has_jitter() -> None:
    random = Random(1)
    for attempt in range(1, 100):
        pauses = [backoff_s(attempt, random) for _ in range(50)]
        full = min(0.025 * 2 ** (attempt - 1), BACKOFF_MAX_S)
        assert full / 2 <= min(pauses) < max(pauses) <= full * 1.5
    assert max(refusal_pause_s(9, random) for _ in range(50)) <= REFUSAL_PAUSE_MAX_S * 1.5


def a_rotation(count: int = 3) -> Rotation:
    return Rotation([Endpoint(f"n{number}", 1) for number in range(count)], Random(3))


def test_clients_spread_over_the_endpoints() -> None:
    first = {Rotation(a_rotation().endpoints, Random(seed)).next_endpoint() for seed in range(40)}
    assert len(first) == 3


def test_every_endpoint_is_tried_before_the_first_backoff() -> None:
    rotation = a_rotation()
    for round_number in range(3):
        tried = []
        for _ in range(3):
            if not tried:
                assert (rotation.pause_s() > 0) == (round_number > 0)
            endpoint = rotation.next_endpoint()
            tried.append(endpoint)
            rotation.failed(endpoint, "refused")
        assert set(tried) == set(rotation.endpoints)
    rotation.reached(rotation.endpoints[0], 7)
    assert rotation.pause_s() == 0
    assert rotation.explain() == "n0:1: not tried yet; n1:1: refused; n2:1: refused"


def test_a_failed_standby_causes_no_backoff() -> None:
    rotation = a_rotation()
    for _ in range(50):
        rotation.failed(rotation.endpoints[1], "refused", is_standby=True)
    assert rotation.pause_s() == 0


def test_the_leader_is_tried_first_unless_something_just_failed() -> None:
    rotation = a_rotation()
    for number, endpoint in enumerate(rotation.endpoints):
        rotation.reached(endpoint, number + 1)
    rotation.leader_id = 2
    assert {rotation.next_endpoint() for _ in range(9)} == {rotation.endpoints[1]}
    assert rotation.is_leader(rotation.endpoints[1])
    assert rotation.endpoints[1] not in {rotation.next_endpoint({rotation.endpoints[1]}) for _ in range(9)}
    # The connection to the leader broke, so the leader is probably dead and loses its preference.
    rotation.failed(rotation.endpoints[1], "reset")
    assert {rotation.next_endpoint() for _ in range(9)} == set(rotation.endpoints)


def test_the_last_leader_is_not_preferred_while_dials_find_isolated_members() -> None:
    rotation = a_rotation()
    rotation.reached(rotation.endpoints[1], 2)
    rotation.leader_id = 2
    rotation.isolated_in_row = 1
    assert {rotation.next_endpoint() for _ in range(9)} == set(rotation.endpoints)


def test_a_single_endpoint_is_tried_even_if_it_is_to_be_avoided() -> None:
    rotation = a_rotation(1)
    assert rotation.next_endpoint({rotation.endpoints[0]}) == rotation.endpoints[0]


def test_without_an_argument_the_environment_names_the_endpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("COORD_ENDPOINTS", raising=False)
    assert coord.connect_sync().endpoints == ["127.0.0.1:7379"]
    monkeypatch.setenv("COORD_ENDPOINTS", "n1:1, n2:2")
    assert coord.connect_sync().endpoints == ["n1:1", "n2:2"]
    assert coord.connect_sync("n3:3").endpoints == ["n3:3"]
    monkeypatch.setenv("COORD_ENDPOINTS", "n1:x")
    with pytest.raises(ValueError, match=r"COORD_ENDPOINTS: .*n1:x"):
        coord.connect()


def test_endpoints_may_be_balancers_unless_each_keeps_to_a_member_of_its_own() -> None:
    one, two = endpoints = parse_endpoints("one,two")
    rotation = Rotation(endpoints, Random(1))
    rotation.reached(one, 7)
    assert rotation.may_have_balancer
    rotation.reached(two, 8)
    rotation.note_member(one, 7)
    assert not rotation.may_have_balancer
    rotation.note_member(one, 9)
    assert rotation.may_have_balancer
