"""A save to a bucket is repeated after transient errors, and never once it is stored."""

from __future__ import annotations

from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from attrs import define, field

from coord.cli.commands.backups.snapshot import upload
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS, Settings, cluster_errors, settings_of
from coord.client.responses import Header, SnapshotResponse
from coord.command_base.errors import CommandError
from coord.copying.bucket import storage
from coord.copying.bucket.url import parse_url
from coord.errors import ConnectionFailed, FailedPrecondition, InvalidArgument, PermissionDenied, no_leader
from coord.limits import GIB, MIB
from tests.copying.bucket.fake_s3 import fake_s3
from tests.copying.bucket.test_storage import done_but_failed, refuses
from tests.store.offline.test_restore import make_snapshot

TIMEOUT = refuses(400, "RequestTimeout")


@define
class Node:
    """Stands for a command's client. `errors` has, for each offset in a backup, what the next requests raise."""

    data: bytes
    in_use_bytes: int = MIB
    errors: dict[int, list[Exception]] = field(factory=dict)
    backups: int = 0
    connections: int = 0

    @contextmanager
    def client(self):
        self.connections += 1
        try:
            with cluster_errors():
                yield self
        finally:
            self.connections -= 1

    def status(self):
        return SimpleNamespace(header=Header(1, 1, self.backups, 1), db_size_in_use=self.in_use_bytes)

    def snapshot(self, backup=0, offset=0, **_):
        if self.errors.get(offset):
            raise self.errors[offset].pop(0)
        self.backups += not backup
        return SnapshotResponse(Header(1, 1, 1, 1), 7, len(self.data), self.data[offset : offset + 100])


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return make_snapshot(tmp_path_factory.mktemp("snapshot"))[0].read_bytes()


@pytest.fixture
def node(data, monkeypatch):
    node = Node(data)
    monkeypatch.setattr(Settings, "client", lambda _: node.client())
    return node


@pytest.fixture
def bucket(monkeypatch):
    """A bucket whose client repeats no request, so that each fault reaches coord at once."""
    from_url = storage.from_url
    monkeypatch.setattr(
        storage, "from_url", lambda url, **all_: from_url(url, **all_ | {"retry_config": {"max_retries": 0}})
    )
    with fake_s3(monkeypatch) as bucket:
        yield bucket


@pytest.fixture
def pauses(node, monkeypatch):
    pauses = []

    def sleep(seconds):
        assert not node.connections, "the failed backup still takes a slot of the node"
        pauses.append(seconds)

    monkeypatch.setattr("time.sleep", sleep)
    return pauses


def save(url="s3://vault/coord/"):
    settings = settings_of(parse([], GLOBAL_FLAGS), {}, has_profile=False)
    return upload.to_bucket(parse_url(url), settings, serializable=False)[0].key


@pytest.mark.parametrize("kind", ["list", "put"])
@pytest.mark.parametrize("fault", [TIMEOUT, refuses(503, "SlowDown")])
def test_a_save_outlasts_two_transient_errors_of_the_bucket(kind, fault, bucket, node, pauses, capsys):
    bucket.faults = {kind: [fault] * 2}
    key = save()
    assert (bucket.objects, pauses) == ({key: node.data}, [10, 20])
    assert capsys.readouterr().err.count("Warning: trying again in ") == 2


def test_the_third_failure_ends_the_save(bucket, node, pauses):
    bucket.faults = {"put": [TIMEOUT] * 4}
    with pytest.raises(CommandError, match="400 RequestTimeout"):
        save()
    assert (bucket.seen.count("put"), pauses) == (3, [10, 20])


@pytest.mark.parametrize(
    ("offset", "error"),
    [
        (0, no_leader()),
        (0, ConnectionFailed("refused")),
        (100, ConnectionFailed("refused")),
        (100, FailedPrecondition("the node has discarded the backup")),
    ],
)
def test_a_save_outlasts_a_transient_error_of_the_cluster(offset, error, bucket, node, pauses):
    node.errors = {offset: [error]}
    key = save()
    assert (bucket.objects, pauses) == ({key: node.data}, [10])


@pytest.mark.parametrize(
    "error", [InvalidArgument("no login"), PermissionDenied("no role"), ConnectionFailed("TLS", may_pass=False)]
)
def test_a_lasting_error_of_the_cluster_ends_the_save_at_once(error, bucket, node, pauses):
    node.errors = {0: [error]}
    with pytest.raises(CommandError, match=str(error)):
        save()
    assert not pauses


@pytest.mark.parametrize(
    ("status", "code"), [(403, "AccessDenied"), (403, "InvalidAccessKeyId"), (404, "NoSuchBucket")]
)
def test_a_lasting_error_of_the_bucket_ends_the_save_at_once(status, code, bucket, node, pauses):
    bucket.faults = {"put": [refuses(status, code)]}
    with pytest.raises(CommandError, match=code):
        save()
    assert not pauses


@pytest.mark.parametrize("url", ["s3://vault/coord/", "s3://vault/file"])
def test_a_backup_that_is_stored_without_a_confirmation_is_not_saved_again(url, bucket, node, pauses):
    bucket.faults = {"put": [done_but_failed]}
    key = save(url)
    assert (bucket.objects, node.backups) == ({key: node.data}, 1)


def test_an_older_object_of_the_same_name_is_not_taken_for_the_backup(bucket, node, pauses):
    bucket.objects["file"] = node.data[:-1] + bytes([node.data[-1] ^ 1])
    bucket.faults = {"put": [TIMEOUT]}
    save("s3://vault/file")
    assert bucket.objects == {"file": node.data}


@pytest.mark.parametrize("url", ["s3://vault/coord/", "s3://vault/file"])
@pytest.mark.parametrize("size_gib", [48, 64])
def test_the_size_of_the_store_decides_that_of_the_parts(url, size_gib, bucket, node, monkeypatch):
    sizes = []
    open_writer = storage.obstore.open_writer

    def measure(*arguments, **options):
        sizes.append(options["buffer_size"])
        return open_writer(*arguments, **options)

    monkeypatch.setattr("obstore.open_writer", measure)
    node.in_use_bytes = size_gib * GIB
    save(url)
    assert sizes[0] * 10_000 > node.in_use_bytes
    assert (sizes[0] == 5 * MIB) == (size_gib == 48)


def test_an_object_that_is_no_snapshot_is_not_replaced(bucket, node, pauses):
    bucket.objects["file"] = b"mine"
    with pytest.raises(CommandError, match="will not replace"):
        save("s3://vault/file")
    assert (bucket.objects, node.backups, pauses) == ({"file": b"mine"}, 0, [])
