"""Nodes and clients warn before the certificate of a program expires."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import trio
from cryptography.hazmat.primitives.serialization import Encoding

import coord
from coord.client.connection.certificate import warn_of_expiry
from coord.client.connection.profile import Profile, render_profile
from coord.errors import ConnectionFailed
from coord.etcd.services.unary import _status
from coord.hosts.certs.issue import make_ca, make_client
from coord.loops.current import current_loop
from coord.observe.metrics import Metrics
from coord.server.tls.client_certificates import ClientCertificates
from coord.transport.tls.expiry import DAY_S, Expiry, expiry_of
from tests.client.recipes.blocking_rig import served, wait_until

NOW = datetime.now(UTC).replace(microsecond=0)
CA = make_ca(NOW, 36500)


def lasting(days: int) -> bytes:
    return make_client(CA, "alice", NOW, days, start=NOW).certificate.public_bytes(Encoding.DER)


def at(day: float) -> float:
    return NOW.timestamp() + day * DAY_S


class Rig:
    def __init__(self) -> None:
        self.day = 0.0
        self.certificates = ClientCertificates(lambda: at(self.day))
        self.metrics = Metrics()
        self.warnings: dict[str, str] = {}
        self.logged: list[tuple[Any, ...]] = []

    def connection(self, days: int, name: str = "alice") -> Any:
        return self.certificates.in_use(lasting(days), name, "host:1")

    def visit(self, days: int, name: str = "alice") -> None:
        with self.connection(days, name):
            pass

    def warning(self, day: float) -> str:
        self.day = day
        log: Any = lambda _, **fields: self.logged.append(tuple(fields.values()))  # noqa: E731
        for _ in range(3):
            self.certificates.report(self.metrics, self.warnings, log)
        assert self.metrics.server_certificate_ends_at_seconds.keys() == self.warnings.keys()
        return "".join(self.warnings.values())


@pytest.mark.parametrize(("days", "foreign_days"), [(4, 1), (730, 90), (30000, 90)])
def test_only_short_certificates_of_other_cas_get_less_notice(days: int, foreign_days: int) -> None:
    assert expiry_of(lasting(days)) == Expiry(at(days), at(days - 90))
    assert expiry_of(lasting(days).replace(b"coord CA", b"other CA")) == Expiry(at(days), at(days - foreign_days))
    assert expiry_of(lasting(days)[:99]) is None


def test_a_connection_that_stays_open_for_years_is_announced_daily() -> None:
    rig = Rig()
    with rig.connection(730):
        rig.visit(730)
        assert not rig.warning(639)
        assert "expires in 90 days" in rig.warning(640)
        assert "expires in 89 days" in rig.warning(640.5)
        rig.visit(2000)
        assert "expires in 36 h" in rig.warning(728.5)
        assert "has expired" in rig.warning(740)
    assert rig.metrics.server_certificate_ends_at_seconds == {"programs": at(730)}
    assert rig.logged == [("alice", "host:1", days) for days in (90, 1, 0)]


def test_a_short_job_is_remembered_for_over_a_week() -> None:
    rig = Rig()
    for _ in range(2):
        rig.visit(50)
        rig.visit(730, "bob")
        assert rig.warning(0)
    assert len(rig.logged) == 1
    assert rig.warning(7.5)
    assert not rig.warning(8)


def test_clients_of_etcd_get_no_error_for_it() -> None:
    rig = Rig()
    rig.visit(50)
    assert ["another"] in _status([*range(8), [rig.warning(0), "another"], False])


def test_a_renewal_ends_the_warning() -> None:
    rig = Rig()
    rig.visit(50)
    rig.visit(730)
    assert not rig.warning(0)
    with rig.connection(730):
        rig.visit(50)
        assert not rig.warning(0)
    assert rig.logged == [("alice", "host:1", 50)]


@pytest.mark.parametrize("days", [(20, 50), (50, 20)])
def test_of_two_certificates_of_a_name_the_earlier_is_remembered(days: tuple[int, int]) -> None:
    rig = Rig()
    with rig.connection(days[0]):
        rig.visit(days[1])
    assert "in 20 days" in rig.warning(0)


def test_an_old_certificate_beside_a_renewed_one_waits_for_its_turn_in_the_log() -> None:
    rig = Rig()
    rig.visit(10, "bob")
    with rig.connection(730):
        rig.visit(50)
        rig.warning(0)
    assert [name for name, *_ in rig.logged] == ["bob", "alice"]


def test_a_full_table_keeps_what_expires_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.server.tls.client_certificates.RECENT_CLIENTS_KEPT", 2)
    rig = Rig()
    for days in (20, 30, 10):
        rig.visit(days, str(days))
    assert "in 10 days" in rig.warning(0)
    assert [name for name, *_ in rig.logged] == ["10", "20"]


@pytest.mark.parametrize("has_profile", [False, True])
def test_a_client_warns_at_its_start(has_profile: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    pair = make_client(CA, "alice", NOW, 80)
    pem = (pair.certificate_pem() + pair.key_pem()).decode()
    file = tmp_path / "alice"
    with served() as (_, listener):
        file.write_text(render_profile(Profile((listener.endpoint,), cert=pem, key=pem)) if has_profile else pem)
        given: Any = {"profile": file} if has_profile else {"tls": coord.Tls(cert_file=str(file), key_file=str(file))}
        with coord.connect_sync(listener.endpoint, **given) as client:
            with suppress(ConnectionFailed):  # this node has no TLS
                client.get("k", timeout=0.05)
            wait_until(lambda: f"{file}) expires in 79 days: renew it" in caplog.text)


def test_a_client_warns_daily_until_its_file_is_replaced(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    file = tmp_path / "alice.crt"

    async def test() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(warn_of_expiry, current_loop(), lambda: coord.Tls(cert_file=str(file)))
            await trio.sleep(1)
            for days in (80, 730):
                file.write_bytes(make_client(CA, "alice", NOW, days).certificate_pem())
                await trio.sleep(2 * DAY_S)
            nursery.cancel_scope.cancel()

    trio.run(test, clock=trio.testing.MockClock(autojump_threshold=0))
    assert caplog.text.count("renew it") == 2
