"""bbolt itself checks the files that coord writes for etcd, and deletes all their rows."""

from __future__ import annotations

import tempfile
from contextlib import closing
from pathlib import Path

import coord
from coord.cli.commands.backups.mirror import cluster_of
from coord.cli.flags import parse
from coord.cli.global_flags import settings_of
from simulators.fuzz.etcd_files import rows_for, written
from tests.integration.processes import ProcessCluster

from .run_etcd_files import on_coord
from .run_go import build
from .tools import run

SIZES = {17: (*range(8), *range(118, 130), *range(240, 252)), 900: range(70), 5000: range(20)}
"""For each length of a key, the numbers of leaves. They pass those at which a branch page is full."""
KEYS = (0, 1, 489, 493, 494, 497, 2000)
"""Four of them fill a leaf."""


def check(cluster: ProcessCluster) -> None:
    program = build("bbolt")
    with tempfile.TemporaryDirectory() as directory:
        for key_bytes, sizes in SIZES.items():
            for leaves in sizes:
                written(Path(directory, f"{leaves}-leaves-{key_bytes}"), {b"key": rows_for(leaves, key_bytes)})
        for before, count in zip((0, *KEYS), KEYS, strict=False):
            with coord.connect_sync(cluster.endpoints) as client:
                client.put_many({f"k{number:04}": b"v" * 950 for number in range(before, count)})
            on_coord("export", f"--etcd={directory}/{count}-exported", f"--endpoints={cluster.endpoints}")
            source = cluster_of("source", cluster.endpoints, settings_of(parse([], []), {}))
            with closing(source):
                Path(directory, f"{count}-saved").write_bytes(b"".join(source.snapshot()))
        run(program, *map(str, Path(directory).iterdir()))
