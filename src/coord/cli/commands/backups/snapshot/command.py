"""`coord snapshot`: the group of its commands. Each is imported on use, because a verification needs little of them."""

from __future__ import annotations

from coord.cli.command import Group

snapshot = Group(
    "snapshot",
    text="Save the whole state of a cluster to a file, check such a file, and make a new cluster from it.",
    lazy={
        "save": (
            "coord.cli.commands.backups.snapshot.save:save",
            "Save a consistent snapshot of the cluster to a file, while clients keep working.",
        ),
        "fetch": (
            "coord.cli.commands.backups.snapshot.save:fetch_",
            "Copy a backup from object storage to a file, and check it. No running node is needed.",
        ),
        "verify": (
            "coord.cli.commands.backups.snapshot.verify:verify",
            "Check that a snapshot file is complete and undamaged. No running node is needed.",
        ),
        "status": (
            "coord.cli.commands.backups.snapshot.verify:status",
            "Check a snapshot file, and show what it holds.",
        ),
        "list": (
            "coord.cli.commands.backups.snapshot.listing:list_",
            "List the backups in a directory or in object storage, the newest last. No running node is needed.",
        ),
        "diff": (
            "coord.cli.commands.backups.snapshot.diff:diff",
            "Show the keys whose values differ between two snapshot files, or a file and the running cluster.",
        ),
        "restore": (
            "coord.cli.commands.backups.snapshot.restore:restore",
            "Create a new cluster's data directory from a snapshot of coord or etcd. No running node is needed.",
        ),
    },
)
