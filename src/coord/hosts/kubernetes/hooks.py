"""Lets a chart Job find out, from the objects around it, which tool started it and whether it is in a rollback."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.hosts.kubernetes.api import Api, Object
from coord.hosts.kubernetes.release import Release

_VALUES_LABEL: Final = "coord/values"
_RUNNERS: Final = ("helm", "argocd")
"""Prefixes of the Kubernetes field manager names of the tools that run Helm hooks. They also match Flux, whose name is
helm-controller."""
_INSTALLED_BY_HELM: Final = "meta.helm.sh/release-name"
"""Helm adds this annotation to what it installs, but not to the output of `helm template`. It reveals the programs that
embed Helm, such as Terraform's provider, whose field manager has the name of their own executable."""


@frozen
class Hooks:
    """Inspects and cleans up the Helm hook objects of a release, on behalf of one Job.

    `digest` is the hash of the chart values that the Job was created with. It is empty under the chart of 0.6, which
    has neither the hash nor these objects.
    """

    release: Release
    api: Api
    digest: str

    def is_current(self, *, is_hook: bool) -> bool:
        """Return True if the release still has the chart values that this Job was created with.

        A Job can keep running after newer values are applied, because Helm abandons it at a timeout, and kubectl never
        waits for it.
        """
        return _digest(self._account() if is_hook else self._metadata("configmaps", self.release.name)) == self.digest

    def is_rollback(self) -> bool:
        """Return True if this Job is running as part of `helm rollback`.

        A rollback runs the hooks of the old revision unchanged, except that one marker ConfigMap is not created. Its
        absence reveals the rollback.
        """
        account = self._account()
        marker = self._metadata("configmaps", self.release.account)
        if _digest(marker) != self.digest:
            return _digest(account) == self.digest
        # The marker ConfigMap may be left over from an interrupted upgrade. Every run of the hooks recreates the
        # service account first, so a marker older than the account is stale, and this is a rollback.
        return self._runs_hooks(account) and marker["creationTimestamp"] < account["creationTimestamp"]

    def delete_outdated_jobs(self) -> None:
        """Delete the Jobs that were created for other chart values.

        If such a finished Job remained, `kubectl apply` would not run it again when the release returns to those
        values.
        """
        if digest := _digest(self._account()):
            self._delete_jobs(f"{_VALUES_LABEL},{_VALUES_LABEL}!={digest}")

    def reset_unblock(self) -> None:
        """Delete the `unblock` Job, which is an ordinary resource rather than a hook, so that it runs again.

        Helm 3 would even refuse a rollback if that Job still existed.
        """
        # Delete the old `unblock` Job only under a tool that runs Helm hooks, such as Helm or Argo CD. Other tools,
        # such as `kubectl apply`, create all Jobs at once, so the `unblock` Job is new and must stay.
        if self._runs_hooks(self._account()):
            self._delete_jobs("coord/step=unblock")

    def _runs_hooks(self, account: Object) -> bool:
        managers = [one.get("manager", "") for one in account.get("managedFields", ())]
        if any(one.startswith(_RUNNERS) for one in managers):
            return True
        # The annotation stays on a release that has moved from Helm to kubectl.
        annotations = self._metadata("configmaps", self.release.name).get("annotations", {})
        return _INSTALLED_BY_HELM in annotations and not any(one.startswith("kubectl") for one in managers)

    def _delete_jobs(self, selector: str) -> None:
        self.api.delete_jobs(self.release.namespace, f"app.kubernetes.io/name={self.release.account},{selector}")

    def _account(self) -> Object:
        return self._metadata("serviceaccounts", self.release.account)

    def _metadata(self, kind: str, name: str) -> Object:
        found = self.api.get(kind, self.release.namespace, name) if self.digest else None
        return found["metadata"] if found else {}


def _digest(metadata: Object) -> str:
    return str(metadata.get("labels", {}).get(_VALUES_LABEL, ""))
