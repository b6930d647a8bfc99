"""Creates a coord user and a Secret for each team in the chart's values.

One team's failure does not block the others.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from attrs import evolve, frozen

from coord.client.connection.profile import Profile, render_profile
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import EXIT_INPUT, CommandError
from coord.declared_users.bare_prefixes import bare_prefix_warnings
from coord.declared_users.declaration import ROOT, Declaration, User, declaration_of
from coord.declared_users.plan import Change, plan
from coord.declared_users.state import State, read_state
from coord.files.text_file import parse_toml
from coord.hosts.kubernetes.api import Api
from coord.hosts.kubernetes.release import Release

PROFILE: Final = "profile.toml"
CHART_ROLE: Final = "helm-chart"
"""A role without permissions that marks the users created by the chart. Only such users are deleted when they are no
longer among the teams."""
_SECRET_NAMESPACE: Final = "secretNamespace"
_SERVICE: Final = re.compile(r"https://([-a-z0-9]+\.[-a-z0-9]+\.svc)\b")

Problems = dict[str, CommandError]


@frozen
class _Saved:
    """The coord client profile in the Kubernetes Secret of a team, which is an entry of the chart value `teams`."""

    text: str
    password: str
    namespace: str
    ca: str


@frozen
class Teams:
    """Manages the users and Secrets of the teams listed in `values`, which is the chart value `teams`.

    `may_update` is False under the chart of 0.6, whose Jobs may not update Secrets.
    """

    release: Release
    api: Api
    values: Mapping[str, Mapping[str, Any]]
    say: Callable[[str], None]
    may_update: bool = True
    is_early: bool = False
    """True when this runs in the chart's `unblock` Job, during a rollout. That Job is not a Helm hook, so its service
    account is permanent, and is therefore not allowed to access Secrets in other namespaces."""

    def check(self) -> None:
        """Raise `CommandError` if the teams in the chart values are invalid."""
        try:
            _declaration(self.values, {})
        except ValueError as error:
            raise CommandError(_in_values(error), status=EXIT_INPUT, hint="no team was changed") from None

    def have_secrets(self) -> bool:
        """Return True if any team already has a Secret for this release with a CA certificate in it."""
        for name in self.values:
            with suppress(CommandError):
                if (saved := self._read(name)) and saved.ca:
                    return True
        return False

    def apply(self, client: BlockingClient, ca: str) -> list[CommandError]:
        """Bring the teams' users and Secrets in line with the chart values, and enable authentication.

        Returns the errors of the teams that failed.
        """
        if CHART_ROLE not in client.role_list().names:
            client.role_add(CHART_ROLE)
        problems: Problems = {}
        saved = {}
        for name in self._with_secrets(client):
            with _noting(problems, name):
                saved[name] = self._read(name)
        users = self._apply_users(client, {name: one.password for name, one in saved.items() if one}, problems)
        for warning in bare_prefix_warnings(users.values()):
            self.say(warning)
        created = {}
        for name in sorted(saved.keys() - problems.keys()):
            with _noting(problems, name):
                # Save a new password in the Secret before giving it to the user. That way, Jobs that are retried or run
                # concurrently agree on the password.
                password = users[name].password or secrets.token_hex(24)
                self._save(evolve(users[name], password=password), ca, saved[name])
                if saved[name] is None:
                    created[name] = password
        if created:
            self._apply_users(client, created, problems)
        return list(problems.values())

    def _with_secrets(self, client: BlockingClient) -> list[str]:
        if not self.is_early:
            return list(self.values)
        # The chart's `unblock` Job, which runs during a rollout, skips the teams whose Secrets are in other namespaces.
        # It also skips teams with `keepOldPassword` that already have a password: if two Jobs both set the same new
        # password, the second would displace the old password that should be kept.
        users = read_state(client).users
        return [
            name
            for name, team in self.values.items()
            if self._place(name)[0] == self.release.namespace
            and not (team.get("keepOldPassword") and name in users and users[name].password_hash)
        ]

    def _apply_users(self, client: BlockingClient, passwords: dict[str, str], problems: Problems) -> Mapping[str, User]:
        state = read_state(client)
        declared, changes = self._plan(state, passwords, problems)
        for change in changes:
            change.make(client)
            self.say(str(change))
        # Authentication can be enabled without giving the user root a password, because each pod signs a client
        # certificate for root.
        if not state.authentication:
            client.auth_enable()
            self.say("authentication: enable")
        return declared.users

    def _plan(self, state: State, passwords: dict[str, str], problems: Problems) -> tuple[Declaration, list[Change]]:
        """Return the declared users and the changes needed to reach them.

        A team with invalid values is added to `problems`, and its user is left unchanged.
        """
        spared = [name for name, user in state.users.items() if CHART_ROLE not in user.roles or name in self.values]
        right = dict(self.values)
        while True:
            try:
                declared = _declaration(right, passwords)
                return declared, plan(declared, state, prune=True, caller=ROOT, spared=spared)
            except ValueError as error:
                problem = CommandError(_in_values(error), status=EXIT_INPUT)
                name = re.split("[.:]", problem.text)[1]
                if right.pop(name, None) is None:
                    raise problem from None
                problems[name] = problem

    def _place(self, team: str) -> tuple[str, str]:
        return self.values[team].get(_SECRET_NAMESPACE, self.release.namespace), self.release.secret(team)

    def _secret(self, team: str) -> str:
        return f"Secret {'/'.join(self._place(team))}"

    def _read(self, team: str) -> _Saved | None:
        if (texts := self.api.secret(*self._place(team))) is None:
            return None
        table: dict[str, Any] = {}
        with suppress(ValueError):
            table = parse_toml(texts.get(PROFILE, ""))
        service = _SERVICE.search(str(table.get("endpoints")))
        if service and service[1] != self.release.service:
            raise CommandError(
                f"the {self._secret(team)} belongs to the release at {service[1]}: give the team another name, or "
                "another secretNamespace"
            )
        password = table.get("password")
        if table.get("user") != team or not password or not isinstance(password, str):
            raise CommandError(
                f"the {self._secret(team)} already exists, but has no {PROFILE} for the user {team}: give the team "
                "another name. If no other program uses that Secret, you can instead save a copy of it, and delete it"
            )
        return _Saved(texts[PROFILE], password, str(table.get("namespace", "")), str(table.get("cacert", "")))

    def _save(self, user: User, ca: str, saved: _Saved | None) -> None:
        secret = self._secret(user.name)
        profile = Profile((self.release.service_url,), ca, user=user.name, password=user.password)
        # etcd clients cannot read a coord profile, so also provide the CA and the credentials as separate keys.
        texts = {"ca.crt": ca, "username": user.name, "password": user.password}
        texts[PROFILE] = render_profile(evolve(profile, namespace=user.namespace))
        if saved is None:
            self.api.create_secret(*self._place(user.name), texts)
            self.say(f"{secret}: create")
            return
        if (saved.namespace, saved.ca.strip()) == (user.namespace, ca.strip()):
            return
        unedited = render_profile(evolve(profile, cacert=saved.ca, namespace=saved.namespace))
        remedy = (
            "correct the Secret by hand. Or save a copy of it, delete it and upgrade again, which gives the team a "
            "new password"
        )
        if self.may_update and parse_toml(saved.text) == parse_toml(unedited):
            self.api.update_secret(*self._place(user.name), texts)
            self.say(f"{secret}: update")
        elif saved.namespace != user.namespace:
            has = f"the namespace {saved.namespace}" if saved.namespace else "no namespace"
            raise CommandError(f"teams.{user.name}.namespace has changed, but the {secret} still has {has}: {remedy}")
        else:
            self.say(
                f"Warning: the {secret} has a CA certificate that differs from the cluster's current one: {remedy}"
            )


@contextmanager
def _noting(problems: Problems, team: str) -> Iterator[None]:
    try:
        yield
    except CommandError as error:
        problems[team] = error


def _declaration(values: Mapping[str, Mapping[str, Any]], passwords: Mapping[str, str]) -> Declaration:
    """Convert the chart's teams into a `coord apply` declaration, turning camelCase keys into kebab-case.

    A user without an entry in `passwords` keeps its current password.
    """
    tables: dict[str, Any] = {ROOT: {}}
    for name, team in values.items():
        table = {re.sub("[A-Z]", r"-\g<0>", key).lower(): team[key] for key in team.keys() - {_SECRET_NAMESPACE}}
        tables[name] = {**table, "password-file": name, "roles": [*table.get("roles", ()), CHART_ROLE]}
    declared = declaration_of({"users": tables}, Path(), lambda _: secrets.token_hex(24).encode())
    users = {name: evolve(user, password=passwords.get(name, "")) for name, user in declared.users.items()}
    return evolve(declared, users=users)


def _in_values(error: ValueError) -> str:
    return f"teams.{str(error).removeprefix('users.')}"
