"""Random sequences, sent to the state machine and to a real server: replies and histories must be equal."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from bench.launcher import Server
from tests.conformance.etcd import EtcdDriver, etcd_server
from tests.conformance.lockstep import Lockstep
from tests.conformance.machine import MachineDriver
from tests.conformance.node import NodeDriver
from tests.conformance.sequences import SEQUENCES
from tests.conformance.vocabulary import Request

RANDOM = settings(derandomize=True, deadline=None, suppress_health_check=list(HealthCheck), phases=[Phase.generate])


@pytest.fixture(scope="module")
def beside_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lockstep]:
    with Server(tmp_path_factory.mktemp("node"), "default") as server:
        driver = NodeDriver(server.client_port)
        yield Lockstep(MachineDriver(), driver)
        driver.close()


@pytest.fixture(scope="module")
def beside_etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lockstep]:
    with etcd_server(tmp_path_factory.mktemp("etcd")) as server:
        driver = EtcdDriver(server.client_port)
        yield Lockstep(MachineDriver(), driver, is_etcd=True)
        driver.close()


@pytest.mark.nightly
@pytest.mark.slow
@settings(RANDOM, max_examples=25)
@given(requests=SEQUENCES)
def test_random_sequences_match_a_real_node(beside_node: Lockstep, requests: list[Request]) -> None:
    scope = beside_node.run(requests)
    beside_node.check_history(scope)


@pytest.mark.conformance
@settings(RANDOM, max_examples=150)
@given(requests=SEQUENCES)
def test_random_sequences_match_etcd(beside_etcd: Lockstep, requests: list[Request]) -> None:
    scope = beside_etcd.run(requests)
    beside_etcd.check_history(scope)
    # Restart the machine, so that later sequences compare its stored state with an etcd that keeps running.
    beside_etcd.machine.restart()
