"""`coord mirror`: copies keys to another cluster, and keeps them equal."""

from __future__ import annotations

import secrets
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Final

from attrs import define, evolve, field

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, duration_value, int_value, text_value
from coord.cli.global_flags import Settings, settings_of
from coord.cli.output.printer import Printer, Report
from coord.cli.progress import showing_progress
from coord.cli.stdio import show, show_message
from coord.client.connection.endpoints import parse_endpoints
from coord.command_base.errors import CommandError, bad_arguments
from coord.command_base.progress import Phase
from coord.copying.importer.atomic_mirror import batch_errors
from coord.copying.importer.batch import resolve_batch
from coord.copying.mirror.changes import TxnLimits
from coord.copying.mirror.checkpoint import Checkpoint
from coord.copying.mirror.cutover import end_mirror, finish, locks_left_alone
from coord.copying.mirror.engine import Mirror
from coord.copying.mirror.json_client import Cluster
from coord.copying.mirror.key_filter import KeyMapping
from coord.copying.mirror.metrics import served
from coord.copying.mirror.preflight import starting_checkpoint
from coord.limits import MAX_TXN_OPS_DEFAULT, MIB
from coord.text.shell import for_shell

_JUST_NOW_S: Final = 5.0
"""If no revision is missing, a lag of up to this many seconds is still reported as "up to date". The source is polled
only once a second, so the measured lag is above zero even when the target has everything."""


@showing_progress("Connecting")
def _mirror(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 2:
        raise bad_arguments(
            "mirror needs two arguments: the endpoints of the source cluster and of the target cluster",
            "for example: coord mirror SOURCE TARGET --prefix=cfg/",
        )
    printer = settings.printer("report")
    if line.number("max-txn-ops") < 2:
        raise bad_arguments(
            f"invalid value --max-txn-ops={line.number('max-txn-ops')}", "--max-txn-ops must be at least 2"
        )
    here = _source_settings(line)
    there = settings_with("dest-", line, settings)
    # Neither side of a mirror may use a namespace (an implicit key prefix). The key in which the mirror records its
    # progress lies outside any namespace, and `--replace` must overwrite exactly the range that the command line shows.
    here.refuse_namespace(
        "'coord mirror' works only with full key names",
        f"to mirror the keys of that namespace, pass an empty --namespace= and --prefix={for_shell(here.namespace)}",
    )
    there.refuse_namespace(
        "'coord mirror' works only with full key names",
        "use a --dest-profile that has no namespace, and set the target's prefix with --dest-prefix",
    )
    source = cluster_of("source", line.words[0], here)
    target = cluster_of("target", line.words[1], there, "dest-")
    there = evolve(there, endpoints=tuple(line.words[1].split(",")), password=target.password)
    prefix = line.text("prefix").encode("utf-8", "surrogateescape")
    other = line.text("dest-prefix").encode("utf-8", "surrogateescape")
    mapping = KeyMapping(prefix, other if "dest-prefix" in line.given else prefix)
    # Reserve one operation of each transaction for writing the mirror's checkpoint key.
    txn_limits = TxnLimits(line.number("max-txn-ops") - 1, MIB)
    make = partial(Mirror, source, target, mapping, txn_limits, partial(resolve_batch_in, there))
    with closing(source), closing(target), started_mirror(make, line, settings) as mirror:
        if line.on("finish"):
            _finish(mirror, printer)
            return
        with served(line.text("metrics"), mirror):
            mirror.run()


def _source_settings(line: Parsed) -> Settings:
    """Return the settings for the source cluster.

    The source can be any cluster. Its endpoints are treated as if given with `--endpoints`, so that this host's
    profile, with its credentials, is used only if they belong to this host's cluster.
    """
    return settings_of(evolve(line, given={**line.given, "endpoints": tuple(line.words[0].split(","))}))


def resolve_batch_in(target: Settings, lease: int) -> None:
    """Settle the batch of keys that an interrupted `coord import` left in the mirror's target cluster.

    `lease` identifies the batch. If it was committed, this waits until it is applied. Otherwise it is discarded. Only a
    coord cluster can have such a batch, so the target is not etcd, and coord's own client can be used.
    """
    with target.client(exactly_once=True) as client, batch_errors():
        resolve_batch(client, lease)


@contextmanager
def started_mirror(
    make: Callable[[str, Callable[[str], None]], Mirror],
    line: Parsed,
    settings: Settings,
    begin: Callable[[Mirror, Checkpoint, int], None] = Mirror.begin,
) -> Iterator[Mirror]:
    """Create a mirror, let `begin` take over the checkpoint of any earlier run, and yield it.

    `line` supplies the flags `--replace`, `--insecure` and `--interval`, and `settings` the output format.
    """
    owner = secrets.token_hex(8)
    has_bar = settings.is_for_person and sys.stderr.isatty()
    progress = _Progress(settings.printer("report"), line.seconds("interval"), has_bar)
    mirror = make(owner, progress.update)
    progress.mirror = mirror
    mirror.is_replacing = line.on("replace")

    def start() -> None:
        found = mirror.target.get(mirror.mapping.checkpoint_key)
        if found and (lease := Checkpoint.from_value(found[0]).batch):
            mirror.resolve_batch(lease)
        sides = mirror.source, mirror.target, mirror.mapping
        begin(
            mirror,
            *starting_checkpoint(*sides, owner, is_replacing=mirror.is_replacing, is_insecure=line.on("insecure")),
        )

    try:
        # Call each cluster once without retries, because a failure at this point usually means a wrong address.
        mirror.target.get(mirror.mapping.checkpoint_key)
        mirror.source.revision(mirror.mapping.source)
        Phase("Checking both clusters").begin()
        mirror.retries.run(start)
        yield mirror
    except ValueError as error:
        raise CommandError(str(error)) from None


def settings_with(prefix: str, line: Parsed, settings: Settings) -> Settings:
    """Return the settings for the second cluster, from flags such as `--dest-user`: a global flag with `prefix`.

    The timeouts are copied from `settings`.
    """
    given = {name.removeprefix(prefix): value for name, value in line.given.items() if name.startswith(prefix)}
    other = settings_of(evolve(line, given=given), {}, has_profile="profile" in given)
    return evolve(
        other,
        command_timeout_s=settings.command_timeout_s,
        dial_timeout_s=settings.dial_timeout_s,
        refused_timeout_s=settings.refused_timeout_s,
    )


def cluster_of(role: str, endpoints: str, settings: Settings, flag_prefix: str = "") -> Cluster:
    """Return the connection to one of the mirror's two clusters. `role` is "source" or "target"."""
    try:
        parsed = parse_endpoints(endpoints)
    except ValueError as error:
        raise bad_arguments(str(error)) from None
    limits = settings.command_timeout_s, settings.dial_timeout_s
    profile = settings.profile_file()
    return Cluster(role, parsed, *limits, settings.tls, *settings.credentials, flag_prefix=flag_prefix, profile=profile)


def _finish(mirror: Mirror, printer: Printer) -> None:
    done = finish(mirror, lambda: end_mirror(mirror))
    summary = {
        "revision": done.revision,
        "keys": done.keys,
        "leases": done.leases,
        "left_alone": len(mirror.left_alone),
    }
    words = [
        f"Both clusters have the same keys ({done.keys} in total), as of the source's revision {done.revision}. "
        f"Leases copied: {done.leases}.",
        *locks_left_alone(mirror),
        "The mirror has ended. Start your programs with the target's endpoints.",
    ]
    show(printer.report(Report("mirror", (), (), summary, words)))


@define(eq=False)
class _Progress:
    """Prints the mirror's progress when it changes or lags behind, at most once every `interval_s` seconds."""

    printer: Printer
    interval_s: float
    has_bar: bool = False
    """True if the reader of these reports sees the bar of a full copy, which says more than they could."""
    mirror: Mirror = field(init=False)
    _shown: tuple[int, int, bool] | None = None
    _next_s: float = 0.0
    _error: str = ""

    def update(self, error: str) -> None:
        """Print the current lag if a report is due.

        Also print a message whenever `error` appears, changes or clears.
        """
        if error != self._error:
            show_message(f"{error}; trying again" if error else "both sides answer again")
            self._error = error
            self._next_s = 0.0
        now_s = time.monotonic()
        lag = self.mirror.lag
        if self.has_bar and not lag.revision:
            return
        written = self.mirror.written
        seconds = round(lag.seconds(now_s), 1)
        is_behind = lag.revisions > 0 or seconds > _JUST_NOW_S
        state = lag.revision, written, is_behind
        if now_s < self._next_s or (state == self._shown and not is_behind):
            return
        self._next_s = now_s + self.interval_s
        self._shown = state
        summary = {"revision": lag.revision, "lag_revisions": lag.revisions, "lag_seconds": seconds, "written": written}
        behind = f"{lag.revisions} revisions and {seconds:g} s behind" if is_behind else "up to date"
        place = f"Revision {lag.revision}, {behind}" if lag.revision else "Comparing all keys"
        words = [f"{place}, {written} changes written"]
        show(self.printer.report(Report("mirror", (), (), summary, words)))


mirror = Command(
    "mirror",
    _mirror,
    usage="<source> <target> [flags]",
    text="""
    Copy keys to another cluster, and keep copying each change until you stop the command. Either cluster may be coord
    or etcd.

    After a restart, the mirror resumes where it stopped, and misses no deletes. It keeps its checkpoint in the target,
    in a key below 'coord/mirror/'. Leases are not copied while it runs: the copy of a leased key is deleted when the
    source deletes that key. Global flags such as --user and --cacert apply to the source.

    The mirror verifies the target at each start, and then watches it. If somebody else has changed or deleted a copy,
    it stops, and names the keys. If the source has compacted the changes that the mirror needs, it deletes only its own
    copies of keys that had a lease, and stops rather than delete another key.

    To switch to the target, stop the programs that write to the source, and run this with --finish. That compares both
    clusters, copies the leases, and exits.
    """,
    examples="coord mirror https://etcd1:2379,https://etcd2:2379 127.0.0.1:7379 --prefix=cfg/ --cacert=etcd-ca.crt",
    flags=(
        Flag("prefix", "Copy only the keys that begin with this prefix.", "", text_value, "PREFIX", means="text"),
        Flag(
            "dest-prefix",
            "Prefix that replaces --prefix in the copied keys. By default, keys keep their names.",
            "",
            text_value,
            "PREFIX",
            means="text",
        ),
        Flag(
            "replace",
            "At the start, compare all keys under the prefix, overwrite those that differ in the target, and delete "
            "those that the source does not have. Use this once by hand, not in a service.",
        ),
        Flag("insecure", "Start a new mirror from a source with authentication even if the target has none."),
        Flag("finish", "Copy the remaining changes and the leases, compare both clusters, and end the mirror."),
        Flag(
            "interval", "How often to print the mirror's progress while it changes.", 10.0, duration_value, "DURATION"
        ),
        Flag("metrics", "Serve metrics for Prometheus at this address, below /metrics.", "", text_value, "HOST:PORT"),
        Flag(
            "max-txn-ops",
            "Maximum number of operations in one transaction on the target.",
            MAX_TXN_OPS_DEFAULT,
            int_value,
            "N",
        ),
        Flag("dest-profile", "A profile with the CA and the credentials for the target.", "", text_value, "FILE"),
        Flag("dest-user", "The user name for the target.", "", text_value, "NAME[:PASSWORD]"),
        Flag("dest-password", "The password for --dest-user.", "", text_value, "PASSWORD"),
        Flag("dest-cacert", "Like --cacert, but for the target cluster.", "", text_value, "FILE"),
        Flag("dest-cert", "Like --cert, but for the target cluster.", "", text_value, "FILE"),
        Flag("dest-key", "Like --key, but for the target cluster.", "", text_value, "FILE"),
        Flag("dest-insecure-skip-tls-verify", "Like --insecure-skip-tls-verify, but for the target cluster."),
    ),
)
