"""The global flags, which most commands take, and the client and the printer that they configure."""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from attrs import evolve, field, frozen

from coord.cli.flags import Flag, Parsed, duration_value, list_value, text_value
from coord.cli.passwords import ask_password, clean_password
from coord.cli.stdio import show, show_message
from coord.client.connection.endpoints import parse_endpoints
from coord.client.connection.profile import HOST_PROFILE, Profile, check_namespace, read_profile
from coord.client.connection.profile_file import ProfileFile
from coord.command_base.errors import (
    EXIT_ARGUMENTS,
    EXIT_CONNECTION,
    EXIT_ERROR,
    EXIT_FEATURE,
    CommandError,
    bad_arguments,
    describe_error,
)
from coord.errors import ApiError, ClientError, Kind, PermissionDenied
from coord.text.redaction import HIDDEN, hide_login

if TYPE_CHECKING:
    from coord.cli.output.printer import Printer
    from coord.client.responses import AuthResponse
    from coord.client.sync.client import BlockingClient
    from coord.transport.tls.context import Tls

GLOBAL_FLAGS: Final = (
    Flag(
        "endpoints",
        "Nodes to connect to, comma separated. The first that answers is used.",
        ("127.0.0.1:7379",),
        list_value,
        "HOST:PORT,…",
    ),
    Flag(
        "profile",
        "Profile to connect with: a file with endpoints, CA and credentials. Other flags and their environment "
        f"variables override it. The default is {HOST_PROFILE}, if that is readable and no other cluster is specified.",
        "",
        text_value,
        "FILE",
    ),
    Flag(
        "namespace",
        "Prefix that is added to every key and name in requests, and removed from responses. The default is the "
        "profile's namespace.",
        "",
        check_namespace,
        "PREFIX",
    ),
    Flag(
        "follow-members",
        "Let long-running commands that use a profile also connect to members that the profile does not list.",
        default=True,
    ),
    Flag(
        "command-timeout",
        "Timeout for the command. If the output is fetched in several pages, it applies to each page.",
        5.0,
        duration_value,
        "DURATION",
    ),
    Flag(
        "dial-timeout",
        "Timeout for connecting. If it is not set, a command fails after 2s when every endpoint refuses the "
        "connection.",
        5.0,
        duration_value,
        "DURATION",
    ),
    Flag(
        "write-out",
        "Output format: simple, table, fields, json (as etcdctl prints it), or jsonl (one JSON object per line, with "
        "readable keys and values).",
        "simple",
        text_value,
        "FORMAT",
        "w",
        means=("simple", "table", "fields", "json", "jsonl"),
    ),
    Flag(
        "cacert",
        "File with the CAs that may sign the nodes' certificates. With it, every endpoint uses "
        "TLS. Without it, https:// endpoints need a certificate that this system trusts.",
        "",
        text_value,
        "FILE",
    ),
    Flag("cert", "File with a client certificate, for nodes that require one.", "", text_value, "FILE"),
    Flag("key", "File with the private key of the client certificate in --cert.", "", text_value, "FILE"),
    Flag(
        "insecure-skip-tls-verify",
        "Do not verify the nodes' certificates. A man in the middle can then read and change everything.",
    ),
    Flag(
        "user",
        "The user name, if authentication is enabled. Without a password, the command asks for it.",
        "",
        text_value,
        "NAME[:PASSWORD]",
    ),
    Flag("password", "The password for --user.", "", text_value, "PASSWORD"),
    Flag("hex", "Print keys and values in hexadecimal, as \\x61\\x62 (only with --write-out=simple)."),
    Flag("debug", "Print the values of all global flags to stderr."),
)
ENVIRONMENT_PREFIX: Final = "COORD_"
_REFUSED_TIMEOUT_S: Final = 2.0
"""By default, a command gives up after this long if every endpoint refuses the connection. That is enough for a node
that is just starting. It is shorter than the dial timeout, which allows for a slow network, so that a wrong address is
reported quickly."""
_SECRETS: Final = ("user", "password")

_PRINTERS: Final[Mapping[str, tuple[str, str]]] = {
    "simple": ("coord.cli.output.simple", "SimplePrinter"),
    "fields": ("coord.cli.output.fields", "FieldsPrinter"),
    "json": ("coord.cli.output.json", "JsonPrinter"),
    "jsonl": ("coord.cli.output.jsonl", "JsonLinesPrinter"),
    "table": ("coord.cli.output.table", "TablePrinter"),
}
_SCREEN_PRINTER: Final = ("coord.cli.output.screen", "ScreenPrinter")


@frozen
class Settings:
    """The settings of a command, merged from the global flags, the `COORD_…` variables and the profile."""

    endpoints: tuple[str, ...]
    command_timeout_s: float
    dial_timeout_s: float
    format: str
    hex: bool
    tls: Tls | None = None
    user: str = ""
    password: str | None = field(default=None, repr=False)
    """The user's password. None means that it was not given, and is prompted for when a login needs it."""
    refused_timeout_s: float = math.inf
    """How long to keep trying to connect while every endpoint refuses the connection."""
    profile: Profile = field(default=Profile(()), kw_only=True)
    """The profile in effect, with the flags and variables that override it."""
    given: Profile = field(default=Profile(()), kw_only=True)
    """Only the values that were given in flags and environment variables, without those of the profile file."""
    follows_members: bool = field(default=True, kw_only=True)
    is_on_screen: bool = field(default=False, kw_only=True)
    """True if stdout is a terminal and the user has chosen no format."""
    _asked: dict[str, str] = field(factory=dict, repr=False, eq=False, alias="asked")
    """Passwords that were typed at the prompt, by user. Copies of the settings share this dict, so that a command
    prompts only once."""

    @property
    def is_for_person(self) -> bool:
        """True if the output may differ from that for a pipe. A command that sets its own format keeps that."""
        return self.is_on_screen and self.format == "simple"

    def printer(self, method: str, *, value_only: bool = False) -> Printer:
        """Return the printer for the chosen output format. `method` is the printer method that the command will call.

        Call this before sending the request, so that a command does not change anything and then fail to print the
        result. Raises `CommandError` if the format does not exist or does not support `method`.
        """
        self._check_format()
        module, name = _SCREEN_PRINTER if self.is_for_person else _PRINTERS[self.format]
        made = getattr(import_module(module), name)
        if not hasattr(made, method):
            raise CommandError(
                f"{self.format} not supported as output format",
                status=EXIT_FEATURE,
                hint=f"for this command, --write-out must be one of {', '.join(_formats_with(method))}",
            )
        printer: Printer = made(self.hex, value_only, sys.stdout.isatty()) if self.format == "simple" else made()
        return printer

    def _check_format(self) -> None:
        if self.format not in _PRINTERS:
            raise CommandError(
                "unsupported output format",
                status=EXIT_FEATURE,
                hint=f"--write-out must be one of {', '.join(_PRINTERS)}",
            )

    @property
    def namespace(self) -> str:
        """The prefix that is put in front of every key that the command uses, or an empty string if there is none."""
        return self.profile.namespace or ""

    @property
    def whole_cluster(self) -> Settings:
        """These settings without a namespace."""
        return evolve(self, profile=evolve(self.profile, namespace=""), given=evolve(self.given, namespace=""))

    def refuse_namespace(self, why: str, hint: str = "pass an empty --namespace= to run without a namespace") -> None:
        """Raise `CommandError` if a namespace is set.

        Commands that cannot confine themselves to a namespace call this.
        """
        if self.namespace:
            raise bad_arguments(f"cannot use the namespace {self.namespace}: {why}", hint)

    @property
    def credentials(self) -> tuple[str, str]:
        """The user and the password. Asks for a password that was not given."""
        if self.user and self.password is None:
            if self.user not in self._asked:
                self._asked[self.user] = ask_password(
                    "Password: ", "set COORD_PASSWORD, or pass the user as NAME:PASSWORD"
                )
            return self.user, self._asked[self.user]
        return self.user, self.password or ""

    @property
    def access(self) -> dict[str, Any]:
        """The client's keyword arguments for TLS, login and namespace. Prompts for the password if it was not given."""
        user, password = self.credentials
        return {"tls": self.tls, "user": user, "password": password, "profile": "", "namespace": self.namespace}

    def profile_file(self) -> ProfileFile | None:
        """Return a `ProfileFile`, with which a long-running client picks up later changes to the profile.

        Returns None if no profile file is in use. Prompts for the password if it was not given.
        """
        if not self.profile.path:
            return None
        password = self.credentials[1]
        given = self.given if self.password is not None else evolve(self.given, password=password)
        verify = self.tls is None or self.tls.verify
        follows = self.follows_members and not given.endpoints
        return ProfileFile(evolve(self.profile, password=password), given, verify, follows)

    @property
    def lasting_access(self) -> dict[str, Any]:
        """Like `access`, but for a long-running command: the client also follows changes to the profile and members."""
        return self.access | {"profile": self.profile_file() or ""}

    @property
    def is_json(self) -> bool:
        """True if the output format is `json` or `jsonl`."""
        return self.format in ("json", "jsonl")

    @contextmanager
    def client(
        self, *, exactly_once: bool = False, is_lasting: bool = False, name: str = ""
    ) -> Iterator[BlockingClient]:
        """Open a client and close it afterwards. It connects with its first request.

        Unless `exactly_once` is set, the cluster keeps no record to deduplicate this client's writes. Most commands
        make a single write, and a record for each of them would evict the records of long-lived programs. Errors of the
        cluster and of the connection end the command with status 1 (a wrong password with 2), and an unknown output
        format with status 4. `is_lasting` is for commands that keep running: see `lasting_access`.
        """
        import coord
        from coord.client.sync import for_commands

        self._check_format()
        with cluster_errors():
            client = coord.connect_sync(
                self.endpoints,
                timeout=self.command_timeout_s,
                connect_timeout=self.dial_timeout_s,
                exactly_once=exactly_once,
                name=name,
                **(self.lasting_access if is_lasting else self.access),
            )
            for_commands.prepare(client, self.refused_timeout_s)
            with for_commands.opened(client):
                yield client

    @contextmanager
    def writer(self) -> Iterator[BlockingClient]:
        """Open a client for a single write, as `client` does, but first wait until a leader answers.

        The write is never retried, so if a member forwarded it to a hung leader, its outcome would be unknown. A
        linearizable read is sent first, because a read can safely be retried until a new leader has been elected.
        """
        with self.client() as client:
            with suppress(PermissionDenied):
                client.member_list()
            yield client

    def change_auth(self, request: Callable[[BlockingClient], AuthResponse], text: str) -> None:
        """Send a request that changes users, roles or authentication, and print the result.

        The `simple` format prints the message `text`, and the `json` format prints the response.
        """
        printer = self.printer("auth_change")
        with self.client() as client:
            response = request(client)
        show(printer.auth_change(text, response))


@contextmanager
def cluster_errors(status: int = EXIT_ERROR, template: str = "{}") -> Iterator[None]:
    """Turn errors of the cluster and the connection into `CommandError`.

    `template` is a format string that wraps the error's text, so that the message matches etcdctl's.
    """
    try:
        yield
    except (ApiError, ClientError) as error:
        text, hint = describe_error(error)
        if isinstance(error, ApiError) and error.kind is Kind.WRONG_PASSWORD:
            status = EXIT_CONNECTION
        raise CommandError(template.format(text), status=status, hint=hint) from error
    except ValueError as error:
        raise CommandError(str(error), status=EXIT_ARGUMENTS) from error


def _formats_with(method: str) -> list[str]:
    """Return the formats whose printers have the method `method`."""
    return [form for form, (module, name) in _PRINTERS.items() if hasattr(getattr(import_module(module), name), method)]


def settings_of(line: Parsed, environ: Mapping[str, str] | None = None, *, has_profile: bool = True) -> Settings:
    """Return the settings from the command line, then the environment, then the profile. Raises `CommandError`."""
    values: dict[str, Any] = {}
    environ = os.environ if environ is None else environ
    for flag in GLOBAL_FLAGS:
        variable = _variable(flag)
        text = environ.get(variable, "")
        # Strip whitespace from the variable, except from credentials, because a space can be part of a password.
        text = text if flag.name in _SECRETS else text.strip()
        if flag.name in line.given or not text:
            values[flag.name] = line.given.get(flag.name, flag.default)
            continue
        flag.check(variable, text)
        try:
            values[flag.name] = flag.read(text)
        except ValueError as error:
            hint = flag.hint(text) or f"unset {variable}"
            raise CommandError(hide_login(f"invalid value in {variable}: {error}", text), hint=hint) from None
    user, colon, password = values["user"].partition(":")
    if "user" not in line.given:
        user = user.removeprefix("\ufeff").strip()
    password = clean_password(password if colon else values["password"])
    has_endpoints = "endpoints" in line.given or environ.get("COORD_ENDPOINTS", "").strip()
    endpoints = values["endpoints"] if has_endpoints else ()
    namespace = values["namespace"] if "namespace" in line.given else values["namespace"] or None
    given = Profile(endpoints, values["cacert"], values["cert"], values["key"], user, password, namespace=namespace)
    verify = not values["insecure-skip-tls-verify"]
    found = None
    if has_profile and values["profile"]:
        found = _read(values["profile"])
    elif has_profile and verify and "profile" not in line.given:
        found = _host_profile_for(given)
    profile = (found or Profile(GLOBAL_FLAGS[0].default)).overridden_by(given)
    if values["debug"]:
        in_effect = {"endpoints": profile.endpoints, "profile": profile.path, "namespace": profile.namespace or ""}
        _show_values(values | in_effect)
    has_dial_timeout = "dial-timeout" in line.given or environ.get("COORD_DIAL_TIMEOUT")
    has_format = "write-out" in line.given or environ.get("COORD_WRITE_OUT", "").strip()
    return Settings(
        profile.endpoints,
        values["command-timeout"],
        values["dial-timeout"],
        values["write-out"],
        values["hex"],
        profile.tls(verify=verify),
        profile.user,
        password if colon else profile.password or None,
        math.inf if has_dial_timeout else _REFUSED_TIMEOUT_S,
        profile=profile,
        given=given,
        follows_members=values["follow-members"],
        is_on_screen=not has_format and sys.stdout.isatty(),
    )


def _host_profile_for(given: Profile) -> Profile | None:
    """Return this host's default profile, unless the `given` CA or endpoints may point to another cluster.

    The host's profile holds root's credentials, which must not be sent to any other cluster.
    """
    if given.cacert or not os.access(HOST_PROFILE, os.R_OK):
        return None
    if not given.endpoints:
        return _read(HOST_PROFILE)
    with suppress(ValueError):
        found = read_profile(HOST_PROFILE)
        own = {str(endpoint) for endpoint in parse_endpoints(found.endpoints)}
        if all(str(endpoint) in own for endpoint in parse_endpoints(given.endpoints)):
            return found
    return None


def _read(path: str) -> Profile:
    try:
        return read_profile(path)
    except ValueError as error:
        raise CommandError(
            str(error),
            hint="choose another profile with --profile or COORD_PROFILE, or pass an empty --profile= to use none",
        ) from None


def _show_values(values: Mapping[str, Any]) -> None:
    for flag in GLOBAL_FLAGS:
        shown = flag.shown(values[flag.name])
        is_secret = values[flag.name] if flag.name in _SECRETS else flag.name == "endpoints" and "@" in shown
        show_message(f"{_variable(flag)}={HIDDEN if is_secret else hide_login(shown, shown)}")


def _variable(flag: Flag) -> str:
    return ENVIRONMENT_PREFIX + flag.name.upper().replace("-", "_")
