"""What a Job can tell of the tool that has started it, from the objects that came with the Job."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.tools.kubernetes.api import Api, Object
from coord.tools.kubernetes.release import Release

_VALUES_LABEL: Final = "coord/values"
_RUNNERS: Final = ("helm", "argocd")
"""How the field managers of the tools that run hooks begin. Flux's is helm-controller."""


@frozen
class Hooks:
    """`digest` is that of the Job's values. 0.6's chart has none, and no such objects."""

    release: Release
    api: Api
    digest: str

    def is_current(self, *, is_hook: bool) -> bool:
        """A Job may outlive its values: Helm gives it up at a timeout, and kubectl never waits for it."""
        return _digest(self._account() if is_hook else self._metadata("configmaps", self.release.name)) == self.digest

    def is_rollback(self) -> bool:
        """Helm repeats the hooks of the old revision as they are. It only leaves out one ConfigMap."""
        account = self._account()
        marker = self._metadata("configmaps", self.release.account)
        if _digest(marker) != self.digest:
            return _digest(account) == self.digest
        # An upgrade that was interrupted leaves its ConfigMap behind. Each run makes the account anew, and first.
        return _runs_hooks(account) and marker["creationTimestamp"] < account["creationTimestamp"]

    def delete_outdated_jobs(self) -> None:
        """If a finished Job stayed, kubectl would not run it again when the release returns to its values."""
        if digest := _digest(self._account()):
            self._delete_jobs(f"{_VALUES_LABEL},{_VALUES_LABEL}!={digest}")

    def reset_unblock(self) -> None:
        """Have the Job that is no hook run again. Helm 3 would even refuse a rollback that finds this Job."""
        # Any other tool has applied it together with the caller.
        if _runs_hooks(self._account()):
            self._delete_jobs("coord/step=unblock")

    def _delete_jobs(self, selector: str) -> None:
        self.api.delete_jobs(self.release.namespace, f"app.kubernetes.io/name={self.release.account},{selector}")

    def _account(self) -> Object:
        return self._metadata("serviceaccounts", self.release.account)

    def _metadata(self, kind: str, name: str) -> Object:
        found = self.api.get(kind, self.release.namespace, name) if self.digest else None
        return found["metadata"] if found else {}


def _digest(metadata: Object) -> str:
    return str(metadata.get("labels", {}).get(_VALUES_LABEL, ""))


def _runs_hooks(metadata: Object) -> bool:
    return any(one.get("manager", "").startswith(_RUNNERS) for one in metadata.get("managedFields", ()))
