"""Lists all commands under the headings of the help, and makes `root`, the group that finds them by name."""

from __future__ import annotations

from typing import Final

from coord.cli.command import Group

TASKS: Final = {
    "Keys": {
        "get": ("coord.cli.commands.keys.get:get", "Get a key or a range of keys."),
        "put": ("coord.cli.commands.keys.put:put", "Put a key."),
        "del": ("coord.cli.commands.keys.delete:delete", "Delete a key or a range of keys."),
        "increment": ("coord.cli.commands.keys.increment:increment", "Add to a counter, and print its new value."),
        "watch": ("coord.cli.commands.keys.watch:watch", "Print changes of keys as they happen."),
        "txn": ("coord.cli.commands.keys.txn:txn", "Run a transaction: compare, then put, get and delete."),
        "lease": ("coord.cli.commands.keys.lease:lease", "Grant, renew, list and revoke leases."),
    },
    "Locks, jobs and queues": {
        "lock": ("coord.cli.commands.locks.lock:lock", "Hold a lock while a command runs, or until Ctrl-C."),
        "locks": ("coord.cli.commands.locks.locks:locks", "List who holds which lock, and who waits."),
        "elect": ("coord.cli.commands.locks.elect:elect", "Take part in an election, or show who leads."),
        "once": (
            "coord.cli.commands.locks.once:once",
            "Run a command on only one of several hosts, once per period or id.",
        ),
        "runs": ("coord.cli.commands.locks.runs:runs", "Show the last runs of 'coord once'."),
        "queue": (
            "coord.cli.commands.locks.queues:queue",
            "Add, list, remove and process the items of a queue, and requeue failed ones.",
        ),
        "queues": ("coord.cli.commands.locks.queues:queues", "Show how many items each queue has."),
    },
    "Services": {
        "register": (
            "coord.cli.commands.services.register:register",
            "Register an instance of a service until this command exits.",
        ),
        "discover": ("coord.cli.commands.services.discover:discover", "List the instances of a service."),
        "services": ("coord.cli.commands.services.services:services", "List the services that have instances."),
        "dns": ("coord.cli.commands.services.dns.command:dns", "Answer DNS queries for services."),
        "render": (
            "coord.cli.commands.services.render.command:render",
            "Render a file from keys and services, and keep it up to date.",
        ),
    },
    "Monitoring": {
        "top": ("coord.cli.commands.monitoring.top:top", "Show members, clients, locks and incidents, live."),
        "explain": (
            "coord.cli.commands.monitoring.explain.command:explain",
            "Explain what went wrong in a cluster, and why.",
        ),
        "endpoint": ("coord.cli.commands.monitoring.endpoint:endpoint", "Show the status and health of nodes."),
        "clients": ("coord.cli.commands.monitoring.clients:clients", "List the client connections of all nodes."),
        "du": ("coord.cli.commands.monitoring.du:du", "Show the number of keys and bytes under each prefix."),
        "alarm": ("coord.cli.commands.monitoring.alarm:alarm", "List or disarm alarms."),
        "check": ("coord.cli.commands.monitoring.check:check", "Test whether a cluster can sustain a write load."),
    },
    "Running nodes": {
        "dev": ("coord.cli.commands.nodes.dev.command:dev", "Run a cluster on this machine, in one terminal."),
        "serve": ("coord.cli.commands.nodes.serve:serve", "Run a node."),
        "etcd": ("coord.cli.commands.nodes.etcd:etcd", "Run a node with etcd's flags, variables or YAML file."),
        "kubernetes": ("coord.cli.commands.nodes.kubernetes:kubernetes", "Run a pod or a Job of the Helm chart."),
    },
    "Hosts and members": {
        "init": ("coord.cli.commands.hosts.setup:init", "Create a new secure cluster on this host."),
        "invite": (
            "coord.cli.commands.hosts.setup:invite",
            "Create a join token, to add a host or to replace a dead one.",
        ),
        "join": (
            "coord.cli.commands.hosts.setup:join",
            "Add this host to a cluster, with a token from 'coord invite'.",
        ),
        "leave": ("coord.cli.commands.hosts.leave:leave", "Remove this host from its cluster, or undo 'coord init'."),
        "renumber": ("coord.cli.commands.hosts.renumber:renumber", "Give this host's node a new address."),
        "member": ("coord.cli.commands.hosts.member:member", "List, add, remove, update and promote members."),
        "move-leader": ("coord.cli.commands.hosts.move_leader:move_leader", "Make another member the leader."),
        "upgrade": (
            "coord.cli.commands.hosts.upgrade.command:upgrade",
            "Upgrade to another release, or downgrade.",
        ),
    },
    "Users and certificates": {
        "user": ("coord.cli.commands.users.user:user", "Add, change and delete users."),
        "role": ("coord.cli.commands.users.role:role", "Manage roles and their permissions."),
        "quota": ("coord.cli.commands.users.quota:quota", "Limit the keys and bytes below a prefix."),
        "apply": ("coord.cli.commands.users.apply:apply", "Make users, quotas and limits match a file."),
        "auth": ("coord.cli.commands.users.auth:auth", "Enable or disable authentication."),
        "profile": ("coord.cli.commands.users.profile:profile", "Keep a client's profile file up to date."),
        "ca": ("coord.cli.commands.users.ca:ca", "Replace the CA of a cluster that 'coord init' created."),
        "cert": ("coord.cli.commands.users.cert:cert", "Create and check TLS certificates."),
    },
    "History": {
        "history": ("coord.cli.commands.history.history:history", "List the versions of a key."),
        "diff": ("coord.cli.commands.history.diff:diff", "Show what has changed since a revision or a time."),
        "revert": (
            "coord.cli.commands.history.revert:revert",
            "Revert keys to their state at an earlier revision or time.",
        ),
        "compaction": ("coord.cli.commands.history.compaction:compaction", "Remove the history before a revision."),
    },
    "Backups and copies": {
        "snapshot": ("coord.cli.commands.backups.snapshot.command:snapshot", "Save, verify and restore backups."),
        "recover": (
            "coord.cli.commands.backups.recover:recover",
            "Rebuild a cluster from one member after the majority is lost.",
        ),
        "export": ("coord.cli.commands.backups.import_export.export:export", "Print keys and values as JSON lines."),
        "import": (
            "coord.cli.commands.backups.import_export.import_:import_",
            "Import keys from JSON lines, or migrate from etcd.",
        ),
        "mirror": ("coord.cli.commands.backups.mirror:mirror", "Copy keys to another cluster, and keep them in sync."),
    },
    "About coord": {
        "help": ("coord.cli.commands.about.help:help_", "Show the help of a command."),
        "version": ("coord.cli.commands.about.version:version", "Print the version."),
        "completion": (
            "coord.cli.commands.about.completion:completion",
            "Print a completion script for bash, zsh or fish.",
        ),
    },
}
"""All commands, grouped under the headings of the help, with the everyday ones first. Each name maps to the command's
`module:attribute`, which is imported on first use, and to its one-line summary."""
COMMANDS: Final = {name: entry for commands in TASKS.values() for name, entry in commands.items()}

root = Group(
    "coord",
    text="""
    coord is a coordination service: a replicated key-value store with transactions, leases and watches. Use it for
    locks, leader election, service discovery and configuration.
    """,
    lazy=COMMANDS,
    sections=TASKS,
    epilog="""
Try it:
  coord dev                         # three nodes in this terminal, with keys to kill and pause them
  coord serve                       # or one node on 127.0.0.1:7379, data in ./coord.data
  coord put greeting hello          # in another terminal
  coord get greeting
  coord watch --prefix greet        # prints changes as they happen; Ctrl-C ends it

To connect to other nodes, use --endpoints or set COORD_ENDPOINTS. Every global flag has such an environment variable
(COORD_COMMAND_TIMEOUT, COORD_WRITE_OUT, …), and can be given before or after the command.
""",
)
