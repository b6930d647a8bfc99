"""`coord cert`: make a CA and certificates, and check existing ones.

`cryptography` is loaded when a command runs, and not for its help.
"""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coord.cli.command import Command, Group
from coord.cli.commands.users import cert_keys
from coord.cli.flags import Flag, Parsed, days_value, text_value
from coord.cli.global_flags import GLOBAL_FLAGS, Settings
from coord.cli.output.printer import Report, text_lines
from coord.cli.stdio import show
from coord.command_base.errors import CommandError, bad_arguments
from coord.hosts.cert_subjects import CA_DAYS, CERTIFICATE_DAYS, read_client, read_cluster, read_days, read_hosts
from coord.text.printable import printable
from coord.text.redaction import redact
from coord.text.shell import for_shell

if TYPE_CHECKING:
    from coord.hosts.certs.issue import KeyPair


def _ca(line: Parsed, settings: Settings) -> None:
    if line.words:
        raise bad_arguments(f"coord cert ca takes no arguments, but got {line.words[0]}")
    days = read_days(line.number("days"))
    from coord.hosts.certs.files import CA
    from coord.hosts.certs.issue import make_ca

    _write(line, {CA: make_ca(datetime.now(UTC), days)})


def _node(line: Parsed, settings: Settings) -> None:
    if not line.words:
        raise bad_arguments(
            "coord cert node needs the name of the node", hint="for example: coord cert node n1 10.0.0.5 n1.example"
        )
    hosts = read_hosts(line.words)
    days = read_days(line.number("days"))
    from coord.hosts.certs.files import read_ca
    from coord.hosts.certs.issue import make_node

    now = datetime.now(UTC)
    ca = read_ca(Path(line.text("dir")), now)
    _write(line, {line.words[0]: make_node(ca, line.words[0], hosts, now, days)})


def _cluster(line: Parsed, settings: Settings) -> None:
    nodes = read_cluster(line.words)
    days = read_days(line.number("days"))
    from coord.hosts.certs.files import read_or_make_ca
    from coord.hosts.certs.issue import make_node

    now = datetime.now(UTC)
    ca, made = read_or_make_ca(Path(line.text("dir")), now)
    _write(line, made | {name: make_node(ca, name, hosts, now, days) for name, hosts in nodes.items()})


def _client(line: Parsed, settings: Settings) -> None:
    name = read_client(line.words)
    days = read_days(line.number("days"))
    from coord.hosts.certs.cluster_ca import read_signers
    from coord.hosts.certs.issue import make_client
    from coord.hosts.setup.layout import Layout

    now = datetime.now(UTC)
    directory = Path(line.text("dir"))
    ca_files = Layout.within(directory).current_ca()
    _write(line, {name: make_client(read_signers(*ca_files, now)[1], name, now, days)}, ca_files[0])
    if (directory / "setup.json").exists():
        path = directory / f"{name}.crt"
        show(
            text_lines(
                [
                    "A cluster created by 'coord init' accepts this certificate only after you run 'coord cert "
                    f"register {for_shell(path)}'."
                ]
            )
        )


def _write(line: Parsed, pairs: dict[str, KeyPair], current_ca: Path | None = None) -> None:
    """Write each certificate and key in `pairs` to NAME.crt and NAME.key, and print the list of files."""
    from coord.hosts.certs.describe import names
    from coord.hosts.certs.files import CA, pair_paths, write_all

    directory = Path(line.text("dir"))
    write_all(directory, pairs, replace=line.on("force"))
    lines = []
    for name, pair in pairs.items():
        path, key_path = pair_paths(directory, name)
        hosts = ", ".join(names(pair.certificate))
        for_hosts = f", for {hosts}" if hosts else ""
        lines.append(f"{path}, {key_path}: valid until {pair.certificate.not_valid_after_utc:%Y-%m-%d}{for_hosts}")
    ca_path, ca_key_path = pair_paths(directory, CA)
    if CA in pairs:
        lines.append(
            f"Keep {ca_key_path} secret, and do not copy it to the nodes: anyone who has it can issue certificates."
        )
    if pairs.keys() - {CA}:
        lines.append(
            f"Copy each certificate and its key to the machine that uses them, together with {current_ca or ca_path}."
        )
        lines.append(
            "Only its owner can read a key file, so change the owner to the user who needs it, for example with "
            "'chown coord'."
        )
    show(text_lines(lines))


def _show(line: Parsed, settings: Settings) -> None:
    from coord.hosts.certs.describe import describe
    from coord.hosts.certs.files import load_with_key_and_ca

    directory = Path(line.text("dir"))
    paths = [Path(word) for word in line.words] or sorted(directory.glob("*.crt"))
    if not paths:
        raise CommandError(
            f"no certificates (*.crt) found in {directory}",
            hint="pass certificate files as arguments, or specify another directory with --dir",
        )
    ca = Path(line.text("ca")) if line.text("ca") else None
    printer = settings.printer("report")
    items = []
    words = []
    for path in paths:
        try:
            found = list(describe(load_with_key_and_ca(path, ca), datetime.now(UTC)))
        except CommandError as failure:
            # Record an unreadable file as a problem, and go on to check the other files.
            found = [({}, [redact(failure.text)])]
        for facts, problems in found:
            items.append({"file": redact(str(path)), **facts, "wrong": problems})
            pairs = [*facts.items(), *(("wrong", problem) for problem in problems)]
            words += [redact(str(path)), *(f"  {label:<10}{text}" for label, text in pairs)]
    are_good = not any(item["wrong"] for item in items)
    show(printer.report(Report("certificates", ("file",), (), {"good": are_good}, [*map(printable, words)], items)))
    if not are_good:
        raise CommandError("")


_FORMAT: Final = next(flag for flag in GLOBAL_FLAGS if flag.name == "write-out")
_DIR: Final = Flag("dir", "Directory of the certificates and keys.", "certs", text_value, "DIR")
_FORCE: Final = Flag("force", "Overwrite existing files.")
_DAYS: Final = Flag(
    "days", "Days for which the certificate is valid. It never outlasts the CA.", CERTIFICATE_DAYS, days_value, "DAYS"
)

cert = Group(
    "cert",
    text="""
    Make certificates for TLS, and check them.

    A CA signs the certificates of nodes and clients. Anyone with the CA's file ca.crt can verify them.

    A cluster created by 'coord init' issues its own certificates, and accepts others only after 'coord cert register'.
    """,
    commands=(
        Command(
            "ca",
            _ca,
            usage="[flags]",
            text="""
            Make a CA (certificate authority), which signs certificates.

            Every node and client needs the CA's certificate, ca.crt. Its key, ca.key, is needed only for signing. If
            --force replaces a CA, renew all certificates, because the new one did not sign them.
            """,
            examples="""
            coord cert ca
            coord cert ca --dir /secure/certs --days 1825
            """,
            flags=(_DIR, Flag("days", "Days for which the CA is valid.", CA_DAYS, days_value, "DAYS"), _FORCE),
            has_global_flags=False,
        ),
        Command(
            "node",
            _node,
            usage="NAME [HOST…] [flags]",
            means={"NAME": "text"},
            text="""
            Make the certificate of a node.

            It is valid for NAME and each HOST: the names and addresses by which clients and other nodes reach this
            node. localhost, 127.0.0.1 and ::1 are always among them. A node also presents it to other nodes, as their
            client. The files are NAME.crt and NAME.key. To renew them, repeat the command with --force.
            """,
            examples="""
            coord cert node n1 10.0.0.5 n1.example
            coord cert node n1 10.0.0.5 n1.example --force    # renews it
            coord cert node coord '*.coord.default.svc'
            """,
            flags=(_DIR, _DAYS, _FORCE),
            has_global_flags=False,
        ),
        Command(
            "cluster",
            _cluster,
            usage="NAME=HOST,… [flags]",
            text="""
            Make the certificates of all nodes at once, and a CA if there is none.

            Pass the same list as for --initial-cluster, with URLs or plain hosts. To give a node several hosts, repeat
            its name. The certificates are the same as those from 'coord cert node'.
            """,
            examples="""
            coord cert cluster n1=10.0.0.5,n2=10.0.0.6,n3=10.0.0.7
            coord cert cluster n1=https://10.0.0.5:7380,n1=n1.example
            """,
            flags=(_DIR, _DAYS, _FORCE),
            has_global_flags=False,
        ),
        Command(
            "client",
            _client,
            usage="NAME [flags]",
            means={"NAME": "text"},
            text="""
            Make the certificate of a client.

            NAME is its common name, which identifies it to nodes. The files are NAME.crt and NAME.key.
            """,
            examples="""
            coord cert client alice
            coord cert client alice --days 90
            """,
            flags=(_DIR, _DAYS, _FORCE),
            has_global_flags=False,
        ),
        Command(
            "show",
            _show,
            usage="[FILE…] [flags]",
            text="""
            Show the details of certificates, and check them for problems.

            Without FILE, the command shows all certificates in --dir. It compares NAME.crt with the key in NAME.key,
            and with the CA in ca.crt, if they are in the same directory. It also loads and verifies them as a node
            would. The exit status is 1 if anything is wrong.
            """,
            examples="""
            coord cert show
            coord cert show /etc/coord/n1.crt --ca /etc/ssl/company.pem
            """,
            flags=(
                _DIR,
                Flag("ca", "File with the CAs to verify the certificates against.", "", text_value, "FILE"),
                _FORMAT,
            ),
            has_global_flags=False,
        ),
        *cert_keys.COMMANDS,
    ),
)
