"""Rows on backups and copies: files, buckets, the archive of the log, imports and mirrors."""

from __future__ import annotations

import os
import shutil

from launcher import Server, free_port, until
from survey.nodes import (
    TIMEOUT_S,
    TXN_OPERATIONS,
    VALUE,
    batches,
    command,
    etcdctl,
    fill,
    fill_by_gateway,
    key,
    offline,
)
from survey.row import row
from survey.stage import Stage


@row(10_000, 100_000)
def files(stage: Stage, n: int) -> None:
    """Backups of n keys in files, and then a restart, a delete of all keys, and a compaction."""
    node = stage.node()
    client = stage.client(node)
    backup = stage.directory / "backup"
    fill(client, n)
    with stage.timed("snapshot save"):
        stage.run(command(node, "snapshot", "save", backup))
    if stage.has("etcdctl"):
        stage.time("snapshot save: etcdctl", etcdctl(node, "snapshot", "save", stage.directory / "other"))
    stage.time("snapshot verify", offline("snapshot", "verify", backup))
    stage.time("snapshot restore", offline("snapshot", "restore", backup, "--data-dir", stage.directory / "restored"))
    stage.time("hashkv", command(node, "endpoint", "hashkv"))
    time_restart(stage, node)
    with stage.timed("delete by prefix"):
        client.delete("k/", prefix=True)
    stage.time("compaction", lambda: client.compact(client.revision, physical=True))


@files.peer("etcd")
def files_etcd(stage: Stage, n: int) -> None:
    node = stage.node()
    backup = stage.directory / "backup"
    fill_by_gateway(node, n)
    with stage.timed("snapshot save"):
        stage.run(etcdctl(node, "snapshot", "save", backup))
    stage.time("snapshot save: etcdctl", etcdctl(node, "snapshot", "save", stage.directory / "other"))
    offline_tool = shutil.which("etcdutl") or "etcdctl"  # from etcd 3.6 on, etcdctl works on no files
    stage.time("snapshot verify", [offline_tool, "snapshot", "status", str(backup)])
    restored = f"--data-dir={stage.directory / 'restored'}"
    stage.time("snapshot restore", [offline_tool, "snapshot", "restore", str(backup), restored])
    stage.time("hashkv", etcdctl(node, "endpoint", "hashkv"))
    time_restart(stage, node)
    with stage.timed("delete by prefix"):
        stage.run(etcdctl(node, "del", "--prefix", "k/"))
    revision = 1 + len(batches(n, TXN_OPERATIONS)) + 1
    stage.time("compaction", etcdctl(node, "compaction", "--physical", revision))


def time_restart(stage: Stage, node: Server) -> None:
    if stage.wants("restart"):
        node.stop()
        with stage.timed("restart", has_client=False):
            node.start()


@row(10_000, 100_000)
def export(stage: Stage, n: int) -> None:
    """n keys are exported, and imported into the same store."""
    node = stage.node()
    fill(stage.client(node), n)
    with stage.timed("export"):
        lines = stage.run(command(node, "export"), into="lines")
    stage.time("import of unchanged keys", command(node, "import", lines))
    few = stage.directory / "few"
    few.write_text("".join(lines.read_text().splitlines(keepends=True)[:: max(1, n // 10)]))
    stage.time("import of 10 unchanged keys", command(node, "import", few))


@row(3_000, 30_000)
def copies(stage: Stage, n: int) -> None:
    """n keys are copied to a new cluster: by a file of lines, by a file of etcd, and by a mirror."""
    node = stage.node()
    for_etcd = stage.directory / "for-etcd"
    fill(stage.client(node), n)
    if stage.wants("import of new keys"):
        lines = stage.run(command(node, "export"), into="lines")
        target = stage.node()
        stage.time("import of new keys", command(target, "import", lines))
        target.stop()
    if any(map(stage.wants, ("export --etcd", "restore of etcd's file", "import of etcd's file"))):
        with stage.timed("export --etcd"):
            stage.run(command(node, "export", "--etcd", for_etcd))
        restore = offline("snapshot", "restore", for_etcd, "--data-dir", stage.directory / "restored")
        stage.time("restore of etcd's file", restore)
        target = stage.node()
        stage.time("import of etcd's file", command(target, "import", for_etcd))
        target.stop()
    if stage.wants("mirror"):
        target = stage.node()
        mirror = offline("mirror", node.endpoint, target.endpoint, "--prefix=k/")
        copy = stage.client(target)
        with stage.timed("mirror"), stage.running(mirror):
            until(lambda: copy.get(key(n - 1)), TIMEOUT_S, each_s=0.2)
        stage.time("mirror --finish", [*mirror, "--finish"])


@row(10_000, 100_000, needs=("weed",))
def bucket(stage: Stage, n: int) -> None:
    """A backup of n keys goes to a bucket and back. The time of the object storage does not count."""
    from harness import seaweedfs  # it needs a library that other rows do without

    node = stage.node()
    url = f"s3://{seaweedfs.BUCKET}/coord/"
    fill(stage.client(node), n)
    (home := stage.directory / "bucket").mkdir()
    with seaweedfs.running("weed", home, free_port) as port:
        os.environ |= seaweedfs.variables(port)
        with stage.timed("snapshot save"):
            stage.run(command(node, "snapshot", "save", url))
        stage.time("snapshot list", offline("snapshot", "list", url))
        stage.time("snapshot verify", offline("snapshot", "verify", url))
        stage.time("snapshot fetch", offline("snapshot", "fetch", url, stage.directory / "fetched"))
        stage.time("snapshot restore", offline("snapshot", "restore", url, "--data-dir", stage.directory / "restored"))


@row(5_000, 50_000)
def archive(stage: Stage, n: int) -> None:
    """A node archives n puts, and a restore replays them on a backup of the empty store."""
    directory, backup = stage.directory / "archive", stage.directory / "backup"
    node = stage.node(f"--archive-dir={directory}")
    client = stage.client(node)
    stage.run(command(node, "snapshot", "save", backup))
    with stage.timed("put_many"):
        for batch in batches(n, 1_000):
            client.put_many({key(number): VALUE for number in batch})
    # With `--at`, the restore fails if the archive lacks a write.
    replay = f"--archive={directory}", f"--at={client.revision}"
    node.stop()
    stage.time("replay", offline("snapshot", "restore", backup, "--data-dir", stage.directory / "restored", *replay))
