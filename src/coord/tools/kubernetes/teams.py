"""Makes a user and a Secret for each team in the chart's values."""

from __future__ import annotations

import re
import secrets
import tomllib
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from attrs import evolve, frozen

from coord.client.connection.profile import Profile, render_profile
from coord.client.sync.client import BlockingClient
from coord.tools.errors import EXIT_INPUT, CommandError
from coord.tools.kubernetes.api import Api
from coord.tools.kubernetes.release import Release
from coord.tools.users.declaration import ROOT, Declaration, User, declaration_of
from coord.tools.users.plan import plan
from coord.tools.users.state import read_state

PROFILE: Final = "profile.toml"
CHART_ROLE: Final = "helm-chart"
"""This role allows nothing. It marks the users of teams, so that only those go when their team is taken out."""
_SECRET_NAMESPACE: Final = "secretNamespace"


@frozen
class Team:
    """A team's user, with the password of its Secret. If that is missing, the password is new."""

    user: User
    secret_namespace: str
    secret_name: str
    saved: Profile | None

    @property
    def secret(self) -> str:
        """The Secret, for messages."""
        return f"Secret {self.secret_namespace}/{self.secret_name}"


@frozen
class Teams:
    """All teams of a release, as its values and its Secrets say."""

    release: Release
    api: Api
    declared: Declaration
    teams: list[Team]

    @classmethod
    def read(cls, release: Release, api: Api, values: Mapping[str, Mapping[str, Any]]) -> Teams:
        """Check the value `teams`, and read the Secrets. Raises `CommandError`, and changes nothing."""
        declared = _declaration(values)
        teams = []
        for name, team in values.items():
            place = team.get(_SECRET_NAMESPACE, release.namespace), release.secret(name)
            teams.append(_team(declared.users[name], *place, api.secret(*place)))
        users = {**declared.users, **{team.user.name: team.user for team in teams}}
        return cls(release, api, evolve(declared, users=users), teams)

    def apply(self, client: BlockingClient, say: Callable[[str], None]) -> None:
        """Make the cluster's users match, and enable authentication. A repeat finishes an interrupted call."""
        if CHART_ROLE not in client.role_list().names:
            client.role_add(CHART_ROLE)
        state = read_state(client)
        by_hand = [name for name, user in state.users.items() if CHART_ROLE not in user.roles]
        try:
            changes = plan(self.declared, state, prune=True, caller=ROOT, spared=by_hand)
        except ValueError as error:
            raise _wrong_value(error) from None
        for change in changes:
            change.make(client)
            say(str(change))
        # Root needs no password, because each pod signs a certificate for it.
        if not state.authentication:
            client.auth_enable()
            say("authentication: enable")

    def create_secrets(self, ca: str, say: Callable[[str], None]) -> None:
        """Create the missing Secrets. Call `apply` first: a program must not read a password before it is valid."""
        for team in self.teams:
            if team.saved is None and self.api.secret(team.secret_namespace, team.secret_name) is None:
                user = team.user
                profile = Profile((self.release.service_url,), ca, user=user.name, password=user.password)
                texts = {PROFILE: render_profile(evolve(profile, namespace=user.namespace))}
                # Clients of etcd read no profile.
                texts |= {"ca.crt": ca, "username": user.name, "password": user.password}
                self.api.create_secret(team.secret_namespace, team.secret_name, texts)
                say(f"{team.secret}: create")
            elif team.saved is not None and team.saved.cacert.strip() != ca.strip():
                say(f"Warning: the {team.secret} has another certificate of the CA: delete it, and upgrade again")


def _declaration(values: Mapping[str, Mapping[str, Any]]) -> Declaration:
    """The values are the settings of `coord apply`, written as Helm's are."""
    users: dict[str, Any] = {ROOT: {}}
    for name, team in values.items():
        table = {re.sub("[A-Z]", r"-\g<0>", key).lower(): team[key] for key in team.keys() - {_SECRET_NAMESPACE}}
        users[name] = {**table, "password-file": name, "roles": [*table.get("roles", ()), CHART_ROLE]}
    try:
        return declaration_of({"users": users}, Path(), lambda _: secrets.token_hex(24).encode())
    except ValueError as error:
        raise _wrong_value(error) from None


def _wrong_value(error: ValueError) -> CommandError:
    return CommandError(f"teams.{str(error).removeprefix('users.')}", status=EXIT_INPUT, hint="no team was changed")


def _team(user: User, namespace: str, name: str, texts: Mapping[str, str] | None) -> Team:
    team = Team(user, namespace, name, None)
    if texts is None:
        return team
    hint = "the chart replaces no Secret: delete it, and upgrade again"
    table: dict[str, Any] = {}
    with suppress(ValueError):
        table = tomllib.loads(texts.get(PROFILE, ""))
    password = table.get("password")
    if table.get("user") != user.name or not password or not isinstance(password, str):
        raise CommandError(f"the {team.secret} exists, and has no {PROFILE} of the user {user.name}", hint=hint)
    if table.get("namespace", "") != user.namespace:
        has = f"the namespace {table['namespace']}" if table.get("namespace") else "no namespace"
        raise CommandError(f"teams.{user.name}.namespace has changed, and the {team.secret} has {has}", hint=hint)
    return evolve(team, user=evolve(user, password=password), saved=Profile((), str(table.get("cacert", ""))))
