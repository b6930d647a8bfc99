"""`coord init`, `coord join` and `coord invite`."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

from coord.cli.command import Command
from coord.cli.commands.backups.snapshot.restore import FILE_FLAGS
from coord.cli.commands.nodes.serve import run_node
from coord.cli.flags import Flag, Parsed, duration_value, int_value, list_value, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.join_token import HINT, read_token
from coord.cli.stdio import report_ignored, show, show_message
from coord.client.connection.profile import render_profile
from coord.config import OPTIONS, ServeConfig, Url, load, read_file
from coord.config.serve import CLIENT_URL_DEFAULT
from coord.protocol.invites import Token
from coord.tools.cert_subjects import read_host
from coord.tools.errors import CommandError, bad_arguments, file_errors
from coord.tools.setup import checks, copies, membership
from coord.tools.setup.exchange import members_in
from coord.tools.setup.layout import Layout, render_settings
from coord.tools.setup.progress import Stage, read_progress, refuse_while_leaving
from coord.tools.setup.systemd import Systemd

if TYPE_CHECKING:
    from coord.tools.setup.host import Host
    from coord.tools.setup.steps import Setup

Kind = TypeVar("Kind", bound="Host")
SYSTEMD: Final = Systemd(Path("/"))
_TTL_S_MAX: Final = 86_400
_PORT_MAX: Final = 65_534
_FIXED: Final = frozenset((
    "auto-rejoin", "ca-key-file", "cert-file", "client-cert-auth", "client-cert-optional", "initial-cluster",
    "initial-cluster-state", "insecure", "peer-cert-file", "peer-tls", "peer-trusted-ca-file", "trusted-ca-file",
))  # fmt: skip
"""The settings that `--set` may not change, because the security and the joining procedure that `coord init` and `coord
join` set up depend on them."""


def _init(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    if "from" not in line.given and (flag := next((one.name for one in FILE_FLAGS if one.name in line.given), "")):
        raise bad_arguments(f"--{flag} needs a backup", "name it with --from")
    with file_errors(), cluster_errors():
        setup = _setup(line, "n1", [])
        if line.on("dry-run"):
            _show_files(setup)
            return
        from coord.cli.commands.backups.snapshot.founding import backup_of  # lazy: loads `cryptography`
        from coord.tools.setup.saved import read_saved_ca

        ca = read_saved_ca(Path(line.text("ca")).expanduser()) if "ca" in line.given else None
        setup.init(show_tokens, backup_of(line) if "from" in line.given else None, ca)


def _join(line: Parsed, settings: Settings) -> None:
    with file_errors(), cluster_errors():
        token = _token(line)
        setup = _setup(line, token.name, members_in(token)) if token else _setup(line, "", [])
        if line.on("dry-run"):
            _show_files(setup)
        else:
            setup.join(token)


def _invite(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    ttl_s = line.seconds("ttl")
    replace = line.text("replace")
    if not 1 <= ttl_s <= _TTL_S_MAX:
        raise bad_arguments("--ttl takes 1s to 24h")
    if "replace" in line.given and not replace:
        raise bad_arguments("--replace needs the name of a member", "'coord member list' has the names")
    with settings.client(exactly_once=True) as client:
        token = membership.invite(client, settings.tls, ttl_s, replace)
    if settings.is_json:
        show(json.dumps({"name": token.name, "token": token.text(), "expires_at": token.expires_at}).encode() + b"\n")
        return
    within = "an hour" if ttl_s == membership.TOKEN_TTL_S else f"{ttl_s:g} s"
    show_message(f"Run this on the host that will be {token.name}. It works once, within {within}:")
    show_tokens([token])


def show_tokens(tokens: Sequence[Token]) -> None:
    """Print a `coord join TOKEN` command line for each token."""
    show("".join(f"coord join {token.text()}\n" for token in tokens).encode())


def _show_files(setup: Setup) -> None:
    files = {
        **setup.public_files(),
        setup.layout.profile: render_profile(setup.profile("(the CA)", "(root's certificate)", "(its key)")),
        setup.layout.ca: "(the certificate of the cluster's CA)\n",
        setup.layout.ca_key: "(its key)\n",
        setup.layout.progress: "(how far this command has come)\n",
    }
    show("\n".join(f"# ==== {path}\n{text}" for path, text in files.items()).encode())
    show_message("Nothing was checked or changed.")


def _token(line: Parsed) -> Token | None:
    """Return the join token from the arguments or standard input, or None for a host that has already joined."""
    layout = layout_of(line)
    has_joined = not line.words and _has_joined(layout)
    if has_joined and _has_data(layout):
        show_message("This host has joined before, so no token is read. 'coord join -' reads one.")
        return None
    token = read_token(line.words, "Token, or Enter to start this member again:" if has_joined else "Token:")
    # A host that has joined before needs no token, even with an empty data directory. That is the case after a backup
    # was restored on another member, from which this host then gets its data.
    if token is None and not has_joined:
        raise bad_arguments("coord join needs a token, as its argument or on standard input", HINT)
    return token


def _has_joined(layout: Layout) -> bool:
    """Return True if `coord join` has made this host a member."""
    found = read_progress(layout.progress) if _has_settings(layout) else None
    if found is None or found.command != "join":
        return False
    return found.stage in (Stage.MEMBER, Stage.DONE) or _has_data(layout)


def _has_data(layout: Layout) -> bool:
    return checks.has_data(_load(layout, read_file(str(layout.settings))))


def layout_of(line: Parsed) -> Layout:
    """Return the paths of this host's files: below `--dir` if given, and otherwise those of the systemd service."""
    if "dir" not in line.given:
        return Layout.of_system(SYSTEMD.root)
    if not line.text("dir"):
        raise bad_arguments("--dir needs a directory")
    return Layout.within(Path(line.text("dir")).expanduser().resolve())


def _has_settings(layout: Layout) -> bool:
    """Return True if an earlier `coord init` or `coord join` has written this host's config, CA and progress files."""
    return all(map(Path.exists, (layout.progress, layout.ca, layout.settings)))


def _load(layout: Layout, text: str, flags: dict[str, str] | None = None) -> ServeConfig:
    return load({**(flags or {}), "config-file": str(layout.settings)}, {}, lambda _: text)


def _setup(line: Parsed, name: str, members: Sequence[Url]) -> Setup:
    from coord.tools.setup.steps import Setup  # imported lazily: it loads `cryptography`

    layout = layout_of(line)
    text = _kept_settings(line, layout) if _has_settings(layout) else _new_settings(line, layout, name, members)
    setup = host_of(line, Setup, text)
    if setup.systemd and not line.on("dry-run"):
        setup.systemd.check(checks.places_of(setup.config))
    if not line.on("dry-run"):
        refuse_while_leaving(layout.progress)
        copies.refuse_copy(setup.config)
    ignored = [option for option in OPTIONS if os.environ.get(option.variable)]
    report_ignored(f"{option.variable} has no effect here: use --set {option.name}=VALUE" for option in ignored)
    return setup


def existing_host(line: Parsed, kind: type[Kind]) -> Kind:
    """Load the host that `coord init` or `coord join` has set up, as an instance of `kind`.

    The calling command must accept `HOST_FLAGS`. Raises `CommandError` if no node is set up here.
    """
    layout = layout_of(line)
    if not _has_settings(layout):
        hint = "if they had --dir, give the same here; for a lone volume, see the manual's 'A volume on a new host'"
        raise CommandError(f"neither 'coord init' nor 'coord join' has set up a node in {layout.home}", hint=hint)
    host = host_of(line, kind, read_file(str(layout.settings)))
    if host.systemd:
        host.systemd.check(checks.places_of(host.config))
    refuse_while_leaving(layout.progress)
    copies.refuse_copy(host.config)
    return host


def host_of(line: Parsed, kind: type[Kind], text: str) -> Kind:
    """Build the object of class `kind` that manages this host's node, from the `text` of the node's config file.

    Unlike `existing_host`, this does not require that a node is set up already. It only refuses a directory that is a
    copy of another node's directory.
    """
    layout = layout_of(line)
    systemd = None if "dir" in line.given else SYSTEMD

    def run(node: ServeConfig) -> None:
        run_node(node, (), lambda: load({"config-file": str(layout.settings)}, {}, read_file))

    config = _load(layout, text)
    copies.refuse_copied_directory(layout, config)
    return kind(layout, text, config, systemd, line.seconds("wait"), run, show_message)


def _new_settings(line: Parsed, layout: Layout, name: str, members: Sequence[Url]) -> str:
    host = address_of(line) or checks.own_address(members)
    port = line.number("port")
    if not 1 <= port <= _PORT_MAX:
        raise bad_arguments(f"--port takes 1 to {_PORT_MAX}")
    listen = [checks.listen_host(host, show_message)]
    if "dir" not in line.given and not Url(host, port).is_loopback and listen != [checks.ALL_INTERFACES]:
        listen.append(CLIENT_URL_DEFAULT.host)
    url = Url(host, port, is_tls=True)
    peer_port = line.number("peer-port") or port + 1
    text = render_settings(layout, line.text("name") or name, url, peer_port, listen, _more(line))
    if not all(url.is_tls for url in _load(layout, text).listen_client_urls):
        raise bad_arguments("listen-client-urls takes only https:// here")
    if not line.on("dry-run") and layout.settings.exists() and read_file(str(layout.settings)) != text:
        hint = "it is never overwritten: move it away, and give your own settings with --set"
        raise CommandError(f"{layout.settings} exists, and differs from what --dry-run shows", hint=hint)
    return text


def _kept_settings(line: Parsed, layout: Layout) -> str:
    text = read_file(str(layout.settings))
    config = _load(layout, text)
    url = config.advertise_client_urls[0]
    peer = config.initial_advertise_peer_urls[0]
    given = {**line.given, "address": address_of(line)}
    for flag, value in (("address", url.host), ("port", url.port), ("peer-port", peer.port), ("name", config.name)):
        if (given.get(flag) or value) != value:
            hint = (
                f"leave out --{flag}; 'coord renumber' changes the address; to begin anew, remove the member if it "
                f"has joined, stop it, and move {layout.home} and {config.data_dir} away"
            )
            raise CommandError(f"{layout.settings} has the {flag} {value}, and is never overwritten", hint=hint)
    if _load(layout, text, _more(line)) != config:
        report_ignored([f"--set has no effect, because {layout.settings} exists: edit that file"])
    return text


def address_of(line: Parsed) -> str:
    """Return the host of `--address`, or an empty string."""
    return line.text("address") and str(read_host(line.text("address"))).lower()


def _more(line: Parsed) -> dict[str, str]:
    """Parse the `NAME=VALUE` pairs of `--set`. A comma separates pairs only if another `NAME=` follows it."""
    found = {}
    for item in filter(None, re.split(r",(?=[a-z-]+=)", ",".join(line.texts("set")))):
        name, equals, value = item.partition("=")
        if not equals or not re.fullmatch("[a-z-]+", name):
            raise bad_arguments(f"--set takes NAME=VALUE, not {item}", "for example: --set election-timeout=5s")
        if name in _FIXED:
            raise bad_arguments(f"--set cannot change {name}", "the setup depends on it; edit coord.toml afterwards")
        found[name] = value
    return found


_WAIT: Final = Flag(
    "wait",
    "How long each step may wait for the node or the cluster. The time begins anew while data arrives.",
    300.0,
    duration_value,
    "DURATION",
)
HOST_FLAGS: Final = (Flag("dir", "The --dir that 'coord init' or 'coord join' had.", "", text_value, "DIR"), _WAIT)
"""The flags shared by all commands that act on a host that `coord init` or `coord join` has set up."""
_FLAGS: Final = (
    Flag("address", "Where the other hosts reach this one. Needed if that is not clear.", "", text_value, "HOST"),
    Flag("port", "The port for clients.", CLIENT_URL_DEFAULT.port, int_value, "PORT"),
    Flag("peer-port", "The port for members. By default, it is the next one.", 0, int_value, "PORT"),
    Flag("name", "The name of this member, instead of n1, n2 and so on.", "", text_value, "NAME"),
    Flag(
        "dir",
        "Keep everything in this directory, and run the node in the foreground. It needs neither root nor systemd.",
        "",
        text_value,
        "DIR",
    ),
    Flag("set", "A setting of 'coord serve' for this host. Repeat it for several.", (), list_value, "NAME=VALUE"),
    _WAIT,
    Flag("dry-run", "Print the files, and change nothing."),
)

init = Command(
    "init",
    _init,
    usage="[flags]",
    text="""
    Found a cluster on this host, and print the commands for two more.

    The node runs under systemd, with TLS, authentication, daily backups and compaction. Its files are in /etc/coord.
    After a failure or Ctrl-C, the same command finishes the job. It overwrites no data and no edited file.

    With --from, the cluster begins with the keys, leases, users and roles in a backup of coord or etcd. Its revision
    jumps far ahead. Authentication is on, also if it was off in the backup. With --ca, the profiles of the
    backup's users stay valid. A host that is set up already needs an empty data directory, and keeps its CA.
    """,
    examples="""
    coord init --address 10.0.0.1
    coord init --address 10.0.0.1 --set backup-dir=/mnt/backups --dry-run
    coord init --address 127.0.0.1 --dir n1      # in the foreground; the profile is n1/client.toml
    coord init --from coord.snapshot --ca saved  # all hosts are lost
    """,
    flags=(
        *_FLAGS,
        Flag("from", "A backup of coord or etcd to begin with, or - for standard input.", "", text_value, "FILE|URL"),
        Flag("ca", "The directory with a saved CA, to use instead of a new one.", "", text_value, "DIR"),
        *FILE_FLAGS,
    ),
    has_global_flags=False,
)
join = Command(
    "join",
    _join,
    usage="[<token> | -] [flags]",
    text="""
    Make this host a member, with a token of 'coord init' or 'coord invite'.

    The host is set up as by 'coord init'. It copies the data, and then gets its vote. After a failure or Ctrl-C, the
    same command finishes the job. Without an argument, the token comes from standard input, where the host's other
    users cannot see it. Line breaks, spaces and quoting marks in a token do no harm.
    """,
    examples="""
    coord join TOKEN --address 10.0.0.2
    ssh root@10.0.0.1 coord invite | coord join -
    coord join TOKEN --address 127.0.0.2 --dir n2
    """,
    flags=_FLAGS,
    has_global_flags=False,
)
invite = Command(
    "invite",
    _invite,
    usage="[flags]",
    text="""
    Print the command by which one more host joins the cluster.

    It needs the role root, and a majority of the members. The token works once. Whoever has it can become a member, and
    so read and change everything. An unused token ends when the member whose profile made it is removed.
    """,
    examples="""
    coord invite
    coord invite --replace n2      # n2 is removed when the new host joins
    """,
    flags=(
        Flag("replace", "The dead member whose place and name the new host takes.", "", text_value, "NAME"),
        Flag("ttl", "How long the token is valid.", membership.TOKEN_TTL_S, duration_value, "DURATION"),
    ),
)
