"""The authors of writes on real processes: through etcd's API, and beside members that hang or record none."""

from __future__ import annotations

import base64
import http.client
import json
import shutil
import subprocess
from contextlib import closing

import pytest

import coord
from tests.cli.runners import clean_environ, run_here

pytestmark = pytest.mark.slow

WAIT_S = 60


def history(node, *words):
    environ = clean_environ(COORD_ENDPOINTS=node.endpoint, COORD_COMMAND_TIMEOUT=f"{WAIT_S}s")
    status, out, err = run_here(["history", *words], environ)
    assert status == 0, err
    return out.decode()


def authors(node, prefix):
    """Return the kind and the name of each write's author, the oldest first."""
    changes = json.loads(history(node, prefix, "--prefix", "-w", "json"))["changes"]
    return [one["author"] and (one["author"]["kind"], one["author"]["name"]) for one in reversed(changes)]


def put(node, key, name):
    with coord.connect_sync(node.endpoint, name=name, timeout=WAIT_S) as client:
        client.put(key, b"same")


def test_etcds_clients_have_their_names_also_on_a_shared_connection(node):
    node.start()
    put(node, "ready", "")
    with closing(http.client.HTTPConnection("127.0.0.1", node.client_port, timeout=WAIT_S)) as link:

        def call(agent, path, **body):
            body = {name: base64.b64encode(one).decode() if type(one) is bytes else one for name, one in body.items()}
            link.request("POST", f"/v3/{path}", json.dumps(body), {"User-Agent": agent} if agent else {})
            return json.load(link.getresponse())

        for agent in ("one", "two" * 100, "", "one"):
            call(agent, "kv/put", key=b"e/json")
        lease = call("one", "lease/grant", TTL=600)["ID"]
        call("locker", "lock/lock", name=b"e/lock", lease=lease)
        call("breaker", "lease/revoke", ID=lease)
    subprocess.run(["etcdctl", f"--endpoints={node.endpoint}", "put", "e/grpc", "v"], check=True, capture_output=True)
    *by_json, (_, by_grpc) = authors(node, "e/")
    names = ["one", ("two" * 100)[:128], "", "one", "locker"]
    assert by_json == [*(("write", name) for name in names), ("revoke", "breaker")]
    assert by_grpc.startswith("grpc-go/")
    assert history(node, "e/", "--prefix").count("from 127.0.0.1") == 7


@pytest.mark.nightly
def test_members_that_hang_are_named_and_records_outlast_a_run_without_any(make_cluster):
    cluster = make_cluster()
    cluster.start()
    asked = cluster[cluster.leader()]
    one, other = (cluster[name] for name in cluster.followers())
    for node in (asked, one, other):
        put(node, "k", node.name)
    everybody = [("write", node.name) for node in (asked, one, other)]
    assert authors(asked, "k") == everybody

    cluster.pause(one.name)
    text = history(asked, "k", "--authors")
    assert (text.count("  by "), text.count("  author unknown")) == (2, 1)
    assert f"{one.name} gave no answer, because it has not answered in time." in text
    cluster.resume(one.name)

    other.stop()
    other.start("--record-authors=false")
    put(other, "k", "unrecorded")

    other.stop()
    other.start()
    put(other, "k", "again")
    assert authors(other, "k") == [*everybody, None, ("write", "again")]
    assert "no member has a record of it" in history(other, "k", "--authors")


@pytest.mark.nightly
def test_older_data_under_a_newer_record_gives_no_wrong_author(node, tmp_path):
    """A run that records no authors makes the same revision with the same pair. A compaction drops its time."""
    node.start()
    put(node, "kept", "ann")
    node.stop()
    shutil.copytree(node.data, tmp_path / "copy", ignore=shutil.ignore_patterns("authors"))
    node.start()
    put(node, "k", "lost")
    node.stop()
    shutil.copytree(tmp_path / "copy", node.data, dirs_exist_ok=True)
    node.note("put back")
    node.start("--record-authors=false")
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
        client.put("k", b"same")
        client.compact(client.put("later", b""))
    node.stop()
    node.start()
    put(node, "ready", "")
    assert authors(node, "k")[-1] is None
