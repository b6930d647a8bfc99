"""`coord init`, `coord join` and `coord invite`."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coord.cli.command import Command
from coord.cli.commands.backups.snapshot.restore import FILE_FLAGS
from coord.cli.commands.nodes.serve import run_node
from coord.cli.flags import Flag, Parsed, duration_value, int_value, list_value, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.join_token import HINT, read_token
from coord.cli.stdio import report_ignored, show, show_message
from coord.client.connection.profile import render_profile
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.config import OPTIONS, ServeConfig, Url, load, read_file
from coord.config.serve import CLIENT_URL_DEFAULT
from coord.hosts.cert_subjects import read_host
from coord.hosts.setup import checks, copies, membership
from coord.hosts.setup.exchange import members_in
from coord.hosts.setup.layout import Layout, render_settings
from coord.hosts.setup.progress import Stage, read_progress, refuse_while_leaving
from coord.hosts.setup.systemd import Systemd
from coord.protocol.access.invites import Token

if TYPE_CHECKING:
    from coord.hosts.setup.host import Host
    from coord.hosts.setup.steps import Setup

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
        raise bad_arguments(f"--{flag} can only be used when restoring a backup", "specify the backup with --from")
    with file_errors(), cluster_errors():
        setup = _setup(line, "n1", [])
        if line.on("dry-run"):
            _show_files(setup)
            return
        from coord.cli.commands.backups.snapshot.founding import backup_of  # lazy: loads `cryptography`
        from coord.hosts.setup.saved import read_saved_ca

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
        raise bad_arguments("--ttl must be between 1s and 24h")
    if "replace" in line.given and not replace:
        raise bad_arguments("--replace needs the name of a member", "'coord member list' shows the names")
    with settings.client(exactly_once=True) as client:
        token = membership.invite(client, settings.tls, ttl_s, replace)
    if settings.is_json:
        show(json.dumps({"name": token.name, "token": token.text(), "expires_at": token.expires_at}).encode() + b"\n")
        return
    within = "an hour" if ttl_s == membership.TOKEN_TTL_S else f"{ttl_s:g} s"
    show_message(
        f"Run this command on the host that will become {token.name}. The token can be used once, and expires in "
        f"{within}:"
    )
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
        setup.layout.progress: "(the progress of this command, for resuming it)\n",
    }
    show("\n".join(f"# ==== {path}\n{text}" for path, text in files.items()).encode())
    show_message("This was a dry run: nothing was checked or changed.")


def _token(line: Parsed) -> Token | None:
    """Return the join token from the arguments or standard input, or None for a host that has already joined."""
    layout = layout_of(line)
    has_joined = not line.words and _has_joined(layout)
    if has_joined and _has_data(layout):
        show_message(
            "This host has already joined a cluster, so no token is needed. To pass one on standard input anyway, "
            "run 'coord join -'."
        )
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
    from coord.hosts.setup.steps import Setup  # imported lazily: it loads `cryptography`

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


def existing_host[Kind: "Host"](line: Parsed, kind: type[Kind]) -> Kind:
    """Load the host that `coord init` or `coord join` has set up, as an instance of `kind`.

    The calling command must accept `HOST_FLAGS`. Raises `CommandError` if no node is set up here.
    """
    layout = layout_of(line)
    if not _has_settings(layout):
        hint = (
            "if the node was set up with --dir, pass the same --dir here; if only the data volume is left, see "
            "'A volume on a new host' in the manual"
        )
        raise CommandError(f"neither 'coord init' nor 'coord join' has set up a node in {layout.home}", hint=hint)
    host = host_of(line, kind, read_file(str(layout.settings)))
    if host.systemd:
        host.systemd.check(checks.places_of(host.config))
    refuse_while_leaving(layout.progress)
    copies.refuse_copy(host.config)
    return host


def host_of[Kind: "Host"](line: Parsed, kind: type[Kind], text: str) -> Kind:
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
        raise bad_arguments(f"--port must be between 1 and {_PORT_MAX}")
    listen = [checks.listen_host(host, show_message)]
    if "dir" not in line.given and not Url(host, port).is_loopback and listen != [checks.ALL_INTERFACES]:
        listen.append(CLIENT_URL_DEFAULT.host)
    url = Url(host, port, is_tls=True)
    peer_port = line.number("peer-port") or port + 1
    text = render_settings(layout, line.text("name") or name, url, peer_port, listen, _more(line))
    if not all(url.is_tls for url in _load(layout, text).listen_client_urls):
        raise bad_arguments(
            "listen-client-urls must have only https:// URLs on a host set up by 'coord init' or 'coord join'"
        )
    if not line.on("dry-run") and layout.settings.exists() and read_file(str(layout.settings)) != text:
        hint = "this command never overwrites the file: move it elsewhere, and pass your own settings with --set"
        raise CommandError(
            f"{layout.settings} already exists, and differs from what this command would write (see --dry-run)",
            hint=hint,
        )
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
                f"leave out --{flag}; to change the address, use 'coord renumber'; to start over, remove the member if "
                f"it has joined, stop its node, and move {layout.home} and {config.data_dir} elsewhere"
            )
            raise CommandError(
                f"--{flag} conflicts with {layout.settings}, which already has the {flag} {value} and is never "
                "overwritten",
                hint=hint,
            )
    if _load(layout, text, _more(line)) != config:
        report_ignored([f"--set has no effect, because {layout.settings} already exists: edit that file instead"])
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
            raise bad_arguments(f"--set expects NAME=VALUE, but got {item}", "for example: --set election-timeout=5s")
        if name in _FIXED:
            raise bad_arguments(
                f"--set cannot change {name}",
                "the setup depends on this setting; to change it, edit coord.toml after the setup",
            )
        found[name] = value
    return found


_WAIT: Final = Flag(
    "wait",
    "How long each step may wait for the node or the cluster. The timeout restarts whenever data arrives.",
    300.0,
    duration_value,
    "DURATION",
)
HOST_FLAGS: Final = (
    Flag(
        "dir",
        "The node's directory, if it was set up with --dir by 'coord init' or 'coord join'.",
        "",
        text_value,
        "DIR",
    ),
    _WAIT,
)
"""The flags shared by all commands that act on a host that `coord init` or `coord join` has set up."""
_FLAGS: Final = (
    Flag(
        "address",
        "The address at which the other hosts reach this one. Required if it cannot be detected.",
        "",
        text_value,
        "HOST",
    ),
    Flag("port", "The port for clients.", CLIENT_URL_DEFAULT.port, int_value, "PORT"),
    Flag("peer-port", "The port for traffic between members. The default is --port plus 1.", 0, int_value, "PORT"),
    Flag("name", "The name of this member, instead of n1, n2 and so on.", "", text_value, "NAME"),
    Flag(
        "dir",
        "Keep everything in this directory, and run the node in the foreground. This needs neither root nor systemd.",
        "",
        text_value,
        "DIR",
    ),
    Flag("set", "A setting of 'coord serve' for this host. Repeat it for several.", (), list_value, "NAME=VALUE"),
    _WAIT,
    Flag("dry-run", "Print the files that would be written, and change nothing."),
)

init = Command(
    "init",
    _init,
    usage="[flags]",
    text="""
    Create a cluster on this host, and print the commands with which two more hosts join it.

    The node runs under systemd, with TLS, authentication, daily backups and compaction. Its files are in /etc/coord.
    After a failure or Ctrl-C, run the same command again to resume. It never overwrites data or edited files.

    With --from, the cluster begins with the keys, leases, users and roles in a backup of coord or etcd. Its revision
    jumps far ahead. Authentication is enabled even if it was off in the backup. With --ca, the profiles of the backup's
    users stay valid. A host that is already set up needs an empty data directory, and keeps its CA.
    """,
    examples="""
    coord init --address 10.0.0.1
    coord init --address 10.0.0.1 --set backup-dir=/mnt/backups --dry-run
    coord init --address 127.0.0.1 --dir n1      # in the foreground; the profile is n1/client.toml
    coord init --from coord.snapshot --ca saved  # all hosts are lost
    """,
    flags=(
        *_FLAGS,
        Flag(
            "from",
            "Create the cluster from this backup of coord or etcd. Pass - to read the backup from standard input.",
            "",
            text_value,
            "FILE|URL",
        ),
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
    Make this host a member, using a token from 'coord init' or 'coord invite'.

    The host is set up as by 'coord init'. It copies the data as a learner, and then becomes a voter. After a failure or
    Ctrl-C, run the same command again to resume. Without an argument, the token comes from standard input, where the
    host's other users cannot see it. Line breaks, spaces and quoting marks in a token are ignored.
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
    Create a join token, and print the command with which one more host joins the cluster.

    This needs the role root and a quorum. The token can be used once. Whoever has it can become a member, and so read
    and change everything. An unused token is revoked when the member whose profile was used to create it is removed.
    """,
    examples="""
    coord invite
    coord invite --replace n2      # n2 is removed when the new host joins
    """,
    flags=(
        Flag(
            "replace",
            "The dead member to replace. The new host takes over its name.",
            "",
            text_value,
            "NAME",
            means="member",
        ),
        Flag("ttl", "How long the token is valid.", membership.TOKEN_TTL_S, duration_value, "DURATION"),
    ),
)
