"""Which sockets the URLs of a port become."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest

from bench.launcher import free_port
from coord.config import parse_urls
from coord.errors import ConfigError
from coord.server.listen_sockets import ListenSockets


def can_bind(family: socket.AddressFamily, host: str) -> bool:
    try:
        socket.create_server((host, 0), family=family).close()
    except OSError:
        return False
    return True


LOOPBACKS = ["127.0.0.1", *(["::1"] if can_bind(socket.AF_INET6, "::1") else [])]


@pytest.mark.parametrize("hosts", ["0.0.0.0", "[::]", "0.0.0.0 [::]", "[::] 0.0.0.0"])
def test_a_wildcard_takes_each_address_family_that_the_machine_has(hosts: str) -> None:
    port = free_port()
    with closing(ListenSockets()) as sockets:
        sockets.bind(parse_urls(",".join(f"{host}:{port}" for host in hosts.split())))
        for host in LOOPBACKS:
            socket.create_connection((host, port)).close()


def test_a_wildcard_leaves_the_other_family_to_a_url_that_names_it() -> None:
    port = free_port()
    urls = parse_urls(",".join([f"https://0.0.0.0:{port}", *(f"http://[{host}]:{port}" for host in LOOPBACKS[1:])]))
    with closing(ListenSockets()) as sockets:
        assert sockets.bind(urls) == list(urls)


def test_a_wildcard_leaves_the_other_family_to_a_program_that_has_it() -> None:
    for host in LOOPBACKS:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.create_server((host, free_port()), family=family) as other, closing(ListenSockets()) as sockets:
            four, six = (parse_urls(f"{wildcard}:{other.getsockname()[1]}") for wildcard in ("0.0.0.0", "[::]"))
            taken, free = (six, four) if family == socket.AF_INET6 else (four, six)
            with pytest.raises(ConfigError, match="cannot listen"):
                sockets.bind(taken)
            if len(LOOPBACKS) > 1:
                assert sockets.bind(free) == list(free)
