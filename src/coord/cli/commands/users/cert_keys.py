"""`coord cert register`, `unregister` and `require`: which certificates a cluster from `coord init` accepts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from attrs import evolve

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import text_lines
from coord.cli.stdio import show, show_message
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.errors import FailedPrecondition, Kind
from coord.text.printable import printable
from coord.text.shell import for_shell

if TYPE_CHECKING:
    from coord.client.responses import AuthResponse
    from coord.client.sync.client import BlockingClient
    from coord.hosts.setup.keys import KeyStatus
    from coord.protocol.entries import Member

_NOT_FROM_INIT: Final = "this command works only on clusters created by 'coord init'"


def _read(line: Parsed) -> tuple[str, bytes]:
    """Read the certificate named on the command line. Return its user (common name) and its public key's hash."""
    if len(line.words) != 1:
        raise bad_arguments(
            "this command requires exactly one certificate file as its argument", "for example: certs/alice.crt"
        )
    from coord.hosts.certs.describe import common_name
    from coord.hosts.certs.files import is_ca, read_certificates
    from coord.transport.tls.context import read_pem
    from coord.transport.tls.der import key_in

    path = Path(line.words[0])
    certificate = read_certificates(path)[0]
    if is_ca(certificate):
        raise bad_arguments(
            f"{path} is the certificate of a CA, not of a user",
            "pass a user's certificate, as created by 'coord cert client'",
        )
    with file_errors():
        return common_name(certificate.subject), key_in(read_pem(path))


def _register(line: Parsed, settings: Settings) -> None:
    from coord.hosts.setup.keys import key_status, set_user_key

    user, key = _read(line)

    def register(client: BlockingClient) -> AuthResponse:
        if key_status(client) is None:
            raise CommandError(
                _NOT_FROM_INIT,
                hint="other clusters need no registration: they accept every certificate that their CA has signed",
            )
        for member in client.member_list().members:
            # Refuse to register a member's public key for a user. The key would then stay valid after that member has
            # been removed.
            if member.key == key:
                raise CommandError(
                    f"cannot register this certificate for a user, because it has the key of the member {member.name}",
                    hint="a member's key is already accepted, until that member is removed",
                )
        try:
            return set_user_key(client, user, key, is_registered=True)
        except FailedPrecondition as error:
            if error.kind is not Kind.USER_NOT_FOUND:
                raise
            hint = f"create the user with 'coord user add {for_shell(user)} --no-password'"
            raise CommandError(f"the certificate is for the user {user}, who does not exist", hint=hint) from None

    settings.change_auth(register, f"The certificate is registered for user {user}")


def _unregister(line: Parsed, settings: Settings) -> None:
    from coord.hosts.setup.keys import requires_keys, set_user_key

    if line.text("all-of"):
        refuse_extra_arguments(line)
    user, key = (line.text("all-of"), b"") if line.text("all-of") else _read(line)
    text = f"The certificate of user {user} is unregistered" if key else f"User {user} has no registered certificate"

    def unregister(client: BlockingClient) -> AuthResponse:
        if requires_keys(client) is False:
            show_message(
                "Warning: this cluster still accepts unregistered certificates. Run 'coord cert require' to reject "
                "them."
            )
        return set_user_key(client, user, key, is_registered=False)

    settings.change_auth(unregister, text)


def _require(line: Parsed, settings: Settings) -> None:
    from coord.hosts.setup.keys import key_status, require_keys

    refuse_extra_arguments(line)
    with settings.client() as client:
        members = client.member_list().members
        status = key_status(client)
    if status is None:
        raise CommandError(_NOT_FROM_INIT, hint="in other clusters, revoke a certificate with --client-crl-file")
    if not status.requires_keys:
        hosts = addresses_of(members)
        joined = [member for member in members if member.incarnation]
        callers = [one for member in joined for one in _callers(member, _ask(settings, member), hosts)]
        if callers and not line.on("force"):
            show(text_lines(callers))
            hint = (
                "register each certificate with 'coord cert register FILE', or give the client a profile from 'coord "
                "user add'; restart programs that use root's profile; or pass --force to continue and lock these "
                "clients out"
            )
            raise CommandError(
                "the clients listed above have used unregistered certificates within the last hour", hint=hint
            )
        with settings.client() as client:
            require_keys(client)
    show(text_lines(["The cluster now accepts only registered certificates. Removed hosts can no longer access it."]))


def _ask(settings: Settings, member: Member) -> KeyStatus:
    """Ask one member which public key it uses, and whether it accepts only certificates with registered keys.

    Raises `CommandError` if it does not answer, or if it would be locked out once only registered keys are accepted.
    """
    from coord.hosts.setup.keys import key_status

    try:
        with evolve(settings, endpoints=member.client_urls).client() as client:
            status = key_status(client)
    except CommandError as error:
        hint = "start that member, or remove it if it is permanently lost"
        raise CommandError(f"{member.name} does not answer: {error.text}", hint=hint) from None
    if status is None:
        raise CommandError(f"{member.name} has no host key that could be registered", hint=_NOT_FROM_INIT)
    if not member.key:
        hint = "a member registers its key within seconds after 'coord upgrade finish'; then repeat this command"
        raise CommandError(f"{member.name} has not registered its key yet", hint=hint)
    if member.key != status.key:
        hint = (
            "if the other members form a majority without it, stop it, and replace it with 'coord invite --replace "
            f"{for_shell(member.name)}'"
        )
        raise CommandError(f"the key of {member.name} differs from the one that is registered for it", hint=hint)
    return status


def addresses_of(members: Iterable[Member]) -> set[str]:
    """Return the IP addresses of the members' hosts, resolved from their URLs, plus the loopback addresses."""
    import socket
    from urllib.parse import urlsplit

    found = {"127.0.0.1", "::1"}
    for url in (url for member in members for url in (*member.peer_urls, *member.client_urls)):
        with suppress(OSError, ValueError):
            found |= {str(one[4][0]) for one in socket.getaddrinfo(urlsplit(url).hostname, None)}
    return found


def _callers(member: Member, status: KeyStatus, hosts: set[str]) -> Iterator[str]:
    for name, address, ago_s in status.unregistered:
        # Skip root's past connections from a member's host. They were made by commands that ran before that host was
        # upgraded, and its profile now uses the host's registered key.
        if name == "root" and ago_s and address.strip("[]") in hosts:
            continue
        yield printable(f"{name} from {address} at {member.name}" + (f", {ago_s} s ago" if ago_s else ""))


COMMANDS: Final = (
    Command(
        "register",
        _register,
        usage="FILE [flags]",
        text="""
        Allow a client certificate to log in to a cluster created by 'coord init'.

        Every member of such a cluster has the CA's key, and could sign any certificate. So a certificate is accepted
        only if its key is registered for the user that it names. This needs the role root. Deleting the user revokes
        its certificates.
        """,
        examples="coord cert register /etc/coord/alice.crt",
    ),
    Command(
        "unregister",
        _unregister,
        usage="FILE | --all-of USER [flags]",
        text="""
        Revoke a registered certificate, and close its connections.

        To revoke the certificate of a member, use 'coord member remove'.
        """,
        examples="""
        coord cert unregister /etc/coord/alice.crt
        coord cert unregister --all-of alice      # needs no file
        """,
        flags=(Flag("all-of", "Revoke all certificates of this user.", "", text_value, "USER"),),
    ),
    Command(
        "require",
        _require,
        usage="[flags]",
        text="""
        Make an upgraded cluster that was created by 'coord init' reject unregistered certificates.

        Until you run this, a removed host can use its copy of the CA's key to log in as root. The command first checks
        that each member has registered its key. If clients have recently used unregistered certificates, it lists them
        and changes nothing. No node restarts. Logins from before cluster version 4 are revoked too, so restart programs
        that cannot log in again.
        """,
        examples="coord cert require",
        flags=(
            Flag("force", "Continue even if clients still use unregistered certificates. They will be locked out."),
        ),
    ),
)
