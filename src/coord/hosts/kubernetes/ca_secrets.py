"""Creates the Secret with a Helm release's CA, and maintains a copy of it. `ca.py` explains the need for the copy."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from attrs import evolve, frozen

from coord.command_base.errors import CommandError, NotYetError, file_errors
from coord.hosts.certs.cluster_ca import new_ca
from coord.hosts.kubernetes.api import Api, Object
from coord.hosts.kubernetes.ca import CA_CERTIFICATE, CA_KEY, Cas, texts_of, write_ca
from coord.hosts.kubernetes.release import Release

_CA_DAYS_MIN: Final = 180
"""A new installation refuses a CA that expires within this many days. cert-manager's default of 90 days is too
short."""
_TLS: Final = "kubernetes.io/tls"
_PUBLISHED: Final = "ca.crt"
"""The key under which the CA certificate is published in the release's ConfigMap. Its presence shows that the cluster
already has a CA, even if all Secrets are lost."""


@frozen
class CaSecrets:
    """Manages the CA Secret of a Helm release, and its copy.

    `own` is the name of the operator's own CA Secret (the chart value `caSecret`), or empty. `work` is an in-memory
    directory. `keeps_copy` is False under the chart of 0.6, whose Jobs lack the permissions for the copy.
    """

    release: Release
    api: Api
    own: str
    keeps_copy: bool
    work: Path
    say: Callable[[str], None]

    @property
    def _name(self) -> str:
        return self.own or self.release.secret("ca")

    def settle(self, do_teams_trust_one: Callable[[], bool]) -> Cas:
        """Create the CA's Secret, and a second Secret with a copy of the CA in use, if they are missing.

        Return the CAs of both. `do_teams_trust_one` says whether any client's Secret already has a CA certificate, in
        which case this is not a new installation. Raises `CommandError`.
        """
        namespace = self.release.namespace
        config = None
        copied = None
        if self.keeps_copy:
            config = self.api.get("configmaps", namespace, self.release.name)
            copied = self.api.secret(namespace, self.release.ca_copy)
        # Ignore the Secret with the saved copy of the CA if the release's ConfigMap, which owns it, does not exist.
        # That Secret is then left over from a failed installation, or is about to be garbage-collected.
        copy = (config and copied) or {}
        # Decide whether this is a new installation before reading the CA's Secret. In the other order, another Job
        # could create and copy the CA between the two steps, and the Secret would seem to have been lost.
        is_new = not (copy or self._has_served(config) or do_teams_trust_one())
        cas = self._read(self.api.secret(namespace, self._name) or self._create(is_new=is_new), copy)
        if is_new:
            _check_ca_lasts(cas)
        if not self.keeps_copy:
            return cas
        if copied is None:
            self.api.create_secret(namespace, self.release.ca_copy, texts_of(cas.active), _TLS)
        elif copied != texts_of(cas.active):
            self.api.update_secret(namespace, self.release.ca_copy, texts_of(cas.active))
        if config is not None:
            self._attach(config, cas)
        return evolve(cas, copy=cas.active)

    def _has_served(self, config: Object | None) -> bool:
        """Return True if this release's cluster has run before, and so must already have a CA.

        With plain manifests, the StatefulSet can exist before the first CA, so its existence is not enough. With the
        chart of 0.6, the CA always came first, so it is.
        """
        data = (config or {}).get("data", {})
        stateful_set = self.release.stateful_set(self.api)
        if "values" not in data and (config or not self.keeps_copy):
            return stateful_set is not None
        return _PUBLISHED in data or bool(stateful_set and stateful_set.ready)

    def _create(self, *, is_new: bool) -> dict[str, str]:
        secret = f"Secret {self.release.namespace}/{self._name}"
        if self.own:
            raise NotYetError(f"the {secret}, which the chart value caSecret names, does not exist")
        if not is_new:
            hint = f"restore it from your own copy or from the Secret {self.release.ca_copy}. "
            hint += "Only if both are lost, uninstall the release, delete the teams' Secrets, and install again"
            raise CommandError(f"the {secret} with the cluster's CA is missing", hint=hint)
        texts = dict(zip((CA_CERTIFICATE, CA_KEY), new_ca(), strict=True))
        self.api.create_secret(self.release.namespace, self._name, texts, _TLS)
        self.say(f"{secret}: create")
        return texts

    def _read(self, given: Mapping[str, str], copy: Mapping[str, str]) -> Cas:
        with file_errors():
            places = write_ca(self.work / "given", given), write_ca(self.work / "copy", copy)
        try:
            return Cas.read(*places)
        except CommandError as error:
            why = error.text.replace(f"{places[0]}/", "")
            hint = f"the Secret must have a CA certificate in {CA_CERTIFICATE}, and its key in {CA_KEY}"
            secret = f"Secret {self.release.namespace}/{self._name}"
            raise CommandError(f"the {secret} cannot be used: {why}", hint=hint) from None

    def _attach(self, config: Object, cas: Cas) -> None:
        """Make the release's ConfigMap the owner of the CA's copy, and publish the CA certificates in that ConfigMap.

        Kubernetes then deletes the copy with the release. Otherwise a new installation would bring back a CA that the
        operator has deleted.
        """
        name = self.release.name
        owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": config["metadata"]["uid"]}
        namespace = self.release.namespace
        self.api.patch("secrets", namespace, self.release.ca_copy, {"metadata": {"ownerReferences": [owner]}})
        self.api.patch("configmaps", namespace, name, {"data": {_PUBLISHED: cas.for_clients}})


def _check_ca_lasts(cas: Cas) -> None:
    """Refuse a CA that expires soon, because each renewal needs a Helm upgrade and a restart of the client programs."""
    end = cas.active.certificate.not_valid_after_utc
    if end < datetime.now(UTC) + timedelta(days=_CA_DAYS_MIN):
        hint = "use a CA that is valid for ten years; with cert-manager, set duration: 87600h"
        raise CommandError(
            f"the CA expires too soon, on {end:%Y-%m-%d}, and the teams' client profiles would stop working then",
            hint=hint,
        )
