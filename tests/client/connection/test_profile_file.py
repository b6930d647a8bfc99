"""What a running client takes from its profile, and from lists of members."""

import logging
import os
import pickle
from random import Random

import pytest
import trio
from attrs import evolve

import coord
from coord.client.connection.endpoints import parse_endpoint, parse_endpoints
from coord.client.connection.profile import Profile, render_profile
from coord.client.connection.profile_file import with_profile
from coord.client.core.credentials import Credentials
from coord.client.core.known_endpoints import KnownEndpoints
from coord.errors import ConnectionFailed
from coord.protocol.entries import Member
from tests.client.fake_node import FakeNode
from tests.client.trio_fakes import Network, run
from tests.integration.certificates import Files

ANN = Profile(("n1",), user="ann", password="old")


def opened(path, profile=ANN, password=""):
    path.write_text(render_profile(profile))
    return with_profile(path, None, None, Credentials("", password))[-1]


def members(*numbers, learner=0):
    return [Member(one, "", (), (f"https://n{one}:7379", "unix:/s", "?://"), one == learner) for one in numbers]


def hosts(endpoints):
    return " ".join(sorted(one.host for one in endpoints))


def test_a_learned_endpoint_is_in_use_only_while_it_answers_and_votes():
    known = KnownEndpoints(parse_endpoints("balancer,n1"))
    known.note_members(members(1, 2, 3), is_current=True)
    assert (hosts(known.in_use), hosts(known.spares)) == ("balancer n1", "n2 n3")
    for name in ("n1", "n2", "n3"):
        known.note_try(parse_endpoint(name), has_answered=True)
    known.note_try(parse_endpoint("n3"), has_answered=False)
    assert hosts(known.in_use) == "balancer n1 n2"
    known.note_members(members(4), is_current=False)
    assert (hosts(known.in_use), hosts(known.spares)) == ("balancer n1 n2", "n3 n4")
    known.note_members(members(3, 4, learner=4), is_current=True)
    assert (hosts(known.in_use), hosts(known.spares)) == ("balancer", "n1 n2 n3 n4")
    assert hosts(filter(known.is_voter, known.spares)) == "n3"


def test_the_newest_members_stay_when_very_many_have_come_and_gone():
    known = KnownEndpoints(parse_endpoints("n0"))
    for number in range(100):
        known.note_members(members(number), is_current=True)
    assert [one.host for one in known.spares] == [f"n{number}" for number in range(99, 35, -1)]


@pytest.mark.slow
def test_no_beginning_of_a_file_replaces_the_last_good_profile(tmp_path):
    ca = Files(tmp_path).ca.read_text()
    file = opened(tmp_path / "p", evolve(ANN, cacert=ca))
    text = render_profile(evolve(ANN, cacert=ca, password="new"))
    for size in range(len(text) - 1):
        (tmp_path / "p").write_text(text[:size])
        file.reload()
        assert (file.credentials.password, file.profile.cacert, file.writes) == ("old", ca, 0)
    (tmp_path / "p").write_text(text)
    file.reload()
    assert file.credentials.password == "new"


@pytest.mark.parametrize("text", [None, "endpoints = [", render_profile(evolve(ANN, cacert="missing"))])
def test_a_broken_profile_is_logged_once(tmp_path, caplog, text):
    file = opened(tmp_path / "p")
    for count in (1, 2):
        (tmp_path / "p").write_text(text) if text else (tmp_path / "p").unlink()
        file.reload()
        file.reload()
        assert [record.levelno for record in caplog.records] == [logging.WARNING] * count
        assert file.profile == ANN
        (tmp_path / "p").write_text(render_profile(ANN))
        file.reload()


def test_a_named_file_is_followed_and_outlasted(tmp_path, caplog):
    ca = Files(tmp_path).ca
    file = opened(tmp_path / "p", evolve(ANN, cacert=str(ca)))
    text = ca.read_text()
    first = file.tls_context().context()
    ca.write_text(text[:100])
    assert file.tls_context().context() is file.tls_context().context() is first
    assert len(caplog.records) == 1
    ca.write_text(text)
    assert file.tls_context().context() is not first


def test_arguments_still_win_and_another_user_gets_no_old_token(tmp_path):
    file = opened(tmp_path / "p", password="given")
    file.credentials.token = "of ann"
    (tmp_path / "p").write_text(render_profile(evolve(ANN, user="bob")))
    file.reload()
    assert file.credentials.arguments() == ["bob", "given"]


def test_a_pipe_is_read_once(caplog):
    read, write = os.pipe()
    os.write(write, render_profile(ANN).encode())
    os.close(write)
    file = with_profile(f"/dev/fd/{read}", None, None, Credentials())[-1]
    file.reload()
    os.close(read)
    assert (file.profile, caplog.records) == (ANN, [])


def test_a_copy_for_another_process_knows_the_members_and_its_file(tmp_path):
    (tmp_path / "p").write_text(render_profile(ANN))
    with coord.connect_sync(profile=tmp_path / "p") as client:
        client._driver.profile.endpoints.note_members(members(2), is_current=True)
        copy = pickle.loads(pickle.dumps(client))._driver
    (tmp_path / "p").write_text(render_profile(evolve(ANN, password="new")))
    copy.profile.reload()
    assert (hosts(copy.profile.endpoints.spares), copy.credentials.password) == ("n2", "new")


def test_a_wrong_variable_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("COORD_FOLLOW_MEMBERS", "never")
    with pytest.raises(ValueError, match="COORD_FOLLOW_MEMBERS must be true or false"):
        opened(tmp_path / "p")


@pytest.mark.parametrize(("other_id", "is_related"), [(3 << 32 | 7, True), (9 << 32 | 8, False)])
def test_only_a_profile_that_is_saved_during_the_outage_leads_to_an_older_relative(tmp_path, other_id, is_related):
    async def test(nursery):
        path = tmp_path / "p"
        text = 'endpoints = ["n1"]'
        path.write_text(text)
        network = Network(nursery, {"n1:7379": FakeNode(cluster_id=5 << 32 | 7)})
        async with coord.connect(profile=path, dial=network.dial, random=Random(1), follow_members=False) as client:
            await client.put("a", b"1")
            old = client._core.sequencer.sequence
            old_id = old.client_id
            path.write_text(text)
            os.utime(path, (1, 1))
            network.nodes["n1:7379"] = FakeNode(cluster_id=other_id)
            network.cut("n1:7379", is_down=False)
            await trio.sleep(1)
            with pytest.raises(ConnectionFailed, match="cluster ID mismatch"):
                await client.get("a")
            path.write_text(text)
            os.utime(path, (2, 2))
            await trio.sleep(10)
            assert (client._core.cluster_id == other_id) == is_related
            assert (old.client_id != old_id) == is_related, "there its id may be another client's"

    run(test)
