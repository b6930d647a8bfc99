"""Which CA the Jobs and the pods use, and when the Jobs make one."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from coord.command_base.errors import CommandError
from coord.hosts.certs.issue import KeyPair, make_ca
from coord.hosts.kubernetes.ca import Cas, MountedCa, texts_of, write_ca
from coord.hosts.kubernetes.jobs import Job
from tests.hosts.kubernetes.fakes import RELEASE

CA = "infra/secrets/locks-ca"
COPY = "infra/secrets/locks-ca.active"
NOW = datetime.now(UTC)


def new(days: int = 3650, begins: datetime = NOW) -> dict[str, str]:
    return texts_of(make_ca(begins, days))


def renewed(ca: KeyPair, subject: x509.Name) -> dict[str, str]:
    builder = x509.CertificateBuilder(subject, subject, ca.key.public_key(), 2, NOW, NOW + timedelta(days=999))
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    return texts_of(KeyPair(builder.sign(ca.key, SHA256()), ca.key))


def read(place: Path, given: dict[str, str], copy: dict[str, str]) -> Cas:
    return Cas.read(write_ca(place / "given", given), write_ca(place / "copy", copy))


def test_the_issuers_in_a_chain_are_left_out(tmp_path: Path) -> None:
    own = new()
    cas = read(tmp_path, {**own, "tls.crt": new()["tls.crt"] + own["tls.crt"] + new()["tls.crt"]}, {})
    assert (texts_of(cas.active), cas.for_clients, cas.warning(RELEASE)) == (own, own["tls.crt"], "")


def test_the_former_ca_counts_until_it_expires(tmp_path: Path) -> None:
    former = new()
    given = new()
    assert not read(tmp_path, former, former).warning(RELEASE)
    cas = read(tmp_path, given, former)
    assert (texts_of(cas.active), cas.for_clients) == (former, former["tls.crt"] + given["tls.crt"])
    assert "'kubectl -n infra delete secret locks-ca.active'" in cas.warning(RELEASE)
    assert texts_of(read(tmp_path, given, new(1, NOW - timedelta(days=3))).active) == given


def test_a_renewal_counts_at_once_if_it_verifies_the_old_certificates(tmp_path: Path) -> None:
    ca = make_ca(NOW, 30)
    cas = read(tmp_path, same := renewed(ca, ca.certificate.subject), texts_of(ca))
    assert texts_of(cas.active) == same
    assert "the teams' Secrets still have its previous certificate" in cas.warning(RELEASE)
    for other in (
        renewed(ca, x509.Name.from_rfc4514_string("CN=other")),
        renewed(make_ca(NOW, 1), ca.certificate.subject),
    ):
        assert texts_of(read(tmp_path, other, texts_of(ca)).active) == texts_of(ca)


def test_a_damaged_secret_stops_nothing(tmp_path: Path) -> None:
    cas = read(tmp_path, {}, copy := new())
    assert texts_of(cas.active) == copy
    assert "cannot be used" in cas.warning(RELEASE)


def test_a_pod_signs_again_only_for_another_ca(tmp_path: Path) -> None:
    signed = []
    mounted = MountedCa(tmp_path / "given", tmp_path / "copy", tmp_path, "https://127.0.0.1:1")
    first = new()
    second = new()
    for given, copy in ((first, {}), (second, first), (second, {}), (second, second)):
        read(tmp_path, given, copy)
        mounted.follow(lambda: signed.append((tmp_path / "tls.crt").read_text()))
    assert signed == [first["tls.crt"], second["tls.crt"]]
    assert second["tls.crt"] in (tmp_path / "root.toml").read_text()
    assert {(tmp_path / name).stat().st_mode & 0o777 for name in ("tls.key", "root.toml")} == {0o600}


@pytest.mark.parametrize("is_last", [False, True])
def test_the_ca_is_created_once_whichever_object_comes_first(site, is_last: bool) -> None:
    if is_last:
        site.api.run(ready=0)
    site.job().prepare()
    first = site.api.secret("infra", "locks-ca")
    site.job().prepare()
    assert site.api.secret("infra", "locks-ca") == site.api.secret("infra", "locks-ca.active") == first
    assert site.said == ["Secret infra/locks-ca: create"]


@pytest.mark.parametrize("step", [Job.prepare, Job.finish])
@pytest.mark.parametrize("trace", ["copy", "published", "ready", "former chart", "former Job", "team"])
def test_a_lost_ca_is_not_replaced(site, step, trace: str) -> None:
    site.install(ready=trace == "ready")
    if trace == "published":
        site.job().finish()
    if trace == "former chart":
        site.api.objects["infra/configmaps/locks"]["data"] = {}
    if trace == "team":
        site.api.create_secret("infra", "locks-a", {"profile.toml": 'user = "a"\npassword = "b"\ncacert = "c"'})
    if trace != "copy":
        del site.api.objects[COPY]
    del site.api.objects[CA]
    with pytest.raises(CommandError, match="infra/locks-ca with the cluster's CA is missing") as refused:
        step(site.job(teams={"a": {}}, digest="" if trace == "former Job" else "d1"))
    assert "Only if both are lost, uninstall" in refused.value.hint
    assert CA not in site.api.objects


def test_the_copy_outlasts_a_renewal_but_not_its_release(site) -> None:
    site.install()
    former = site.api.secret("infra", "locks-ca")
    site.api.update_secret("infra", "locks-ca", given := new())
    site.job().finish()
    assert site.said[0].startswith("Warning: the CA's Secret now holds a different CA")
    assert site.api.secret("infra", "locks-ca.active") == former
    assert [owner["uid"] for owner in site.api.objects[COPY]["metadata"]["ownerReferences"]] == ["u1"]
    del site.api.objects["infra/configmaps/locks"], site.api.objects["infra/statefulsets/locks"]
    site.job().prepare()
    assert site.api.secret("infra", "locks-ca.active") == given


def test_an_own_ca_is_waited_for_and_checked(site) -> None:
    site.job(ca_secret="own").prepare()
    assert "This installation must create it" in site.said[-1]
    site.api.run()
    for step in (site.job(ca_secret="own").prepare, site.job(ca_secret="own").finish):
        with pytest.raises(
            CommandError, match="timed out: the Secret infra/own, which the chart value caSecret names, does not"
        ):
            step()
    del site.api.objects["infra/statefulsets/locks"]
    site.api.create_secret("infra", "own", {**new(), "tls.key": new()["tls.key"]})
    with pytest.raises(CommandError, match=r"infra/own cannot be used: tls\.key is not the key of tls\.crt"):
        site.job(ca_secret="own").prepare()
    site.api.update_secret("infra", "own", new())
    site.job(ca_secret="own").prepare()
    assert CA not in site.api.objects


def test_a_ca_that_expires_soon_is_refused_but_does_not_block_an_upgrade(site) -> None:
    site.api.create_secret("infra", "own", new(90))
    with pytest.raises(CommandError, match="the teams' client profiles would stop working then"):
        site.job(ca_secret="own").prepare()
    site.api.run()
    site.job(ca_secret="own").prepare()


def test_a_stateful_set_that_comes_before_its_config_map_shows_no_lost_ca(site) -> None:
    site.api.run(ready=0)
    del site.api.objects["infra/configmaps/locks"]
    site.job().prepare()
    assert CA in site.api.objects


def test_both_files_come_from_one_version_of_a_volume(tmp_path: Path) -> None:
    (tmp_path / "..data").symlink_to(write_ca(tmp_path / "..1", ca := new()))
    assert texts_of(Cas.read(tmp_path, tmp_path / "none").active) == ca
