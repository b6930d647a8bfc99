"""The Helm chart's three Jobs: `prepare` runs before the StatefulSet changes, `unblock` during, and `finish` after.

`kubectl apply` starts all three at once, in any order relative to the other objects. So each step checks the current
state and does only what is missing. A step that has to wait is simply retried.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from attrs import evolve, frozen

from coord.client.core.retry import is_outage
from coord.command_base.errors import CommandError, NotYetError, file_errors
from coord.command_base.wait import Wait
from coord.errors import ConnectionFailed, CoordError, FailedPrecondition, NotFound
from coord.hosts.kubernetes.api import Api
from coord.hosts.kubernetes.ca import Cas, root_profile, texts_of, write_ca
from coord.hosts.kubernetes.ca_secrets import CaSecrets
from coord.hosts.kubernetes.hooks import Hooks
from coord.hosts.kubernetes.members import Members, connect
from coord.hosts.kubernetes.release import FOUNDED, Release, StatefulSet
from coord.hosts.kubernetes.rollout import Rollout
from coord.hosts.kubernetes.teams import Teams

_PAUSE_S: Final = 1.0
_SECRET_WAIT_S: Final = 3.0
"""How long a Helm rollback retries if it cannot read or write the Secret with the credentials of a team (an entry of
the chart value `teams`). It is short because the Secret's namespace may be gone for good."""


@frozen
class Values:
    """The Helm chart values being applied, as far as the Jobs need them."""

    size: int
    teams: Mapping[str, Mapping[str, Any]]
    ca_secret: str
    """The name of the operator's own CA Secret, or empty if the chart creates the CA."""
    template: str
    storage: str
    """A hash of the chart value `storage`. It is compared with the hash recorded on the existing StatefulSet, to refuse
    an upgrade that changes the volume claims, which Kubernetes does not allow."""
    digest: str = ""
    """A hash of all chart values. Empty under the chart of 0.6, whose Jobs have fewer permissions."""
    former_name: str = ""
    """The name that 0.6's chart gave to the objects of this release."""


class _QuorumAtRiskError(NotYetError):
    """The cluster is serving, but would lose its quorum if Helm continued."""


@frozen
class Job:
    """One run of a chart Job. `work` is an in-memory directory, and retries stop at `deadline` (`time.monotonic`)."""

    release: Release
    values: Values
    api: Api
    work: Path
    deadline: float
    say: Callable[[str], None]

    def prepare(self) -> None:
        """Validate the values, create the CA, and add or remove members before the StatefulSet changes.

        Raises `CommandError`.
        """
        with self._as_hook():
            self._repeat(self._hooks.reset_unblock)
            if not self._repeat(self._hooks.is_rollback):
                self._teams.check()
                self._repeat(self._check_name_stays)
                self._repeat(self._check_storage_stays)
            if self._repeat(self._may_ca_come_with_release):
                self.say(
                    f"The Secret {self.values.ca_secret}, which the chart value caSecret names, does not exist yet. "
                    "This installation must create it, for example through a parent chart."
                )
                return
            with self._connect(self._repeat(self._settle_ca)) as members:
                self._repeat(partial(self._resize_ahead, members))

    def unblock(self) -> None:
        """Do the work that pods need in order to become ready, and the work that cannot wait until they are.

        `helm --wait`, Flux and Argo CD only run `finish` once all pods of the release are ready, including those of a
        parent chart. Failures here are only warnings, because `finish` reports them.
        """
        repeat = partial(self._repeat, is_hook=False)
        try:
            repeat(self._check_update_has_begun)
            cas = self._repeat(self._settle_ca, is_hook=False)
            with self._connect(cas, is_hook=False) as members:
                repeat(partial(self._unblock_pods, members, Wait()))
                repeat(self._record_founding)
                repeat(partial(evolve(self._teams, is_early=True).apply, members.client, cas.for_clients))
                repeat(partial(self._resize, members))
        except CommandError as error:
            # Only warn. This Job is an ordinary resource rather than a hook, so if it failed, Argo CD would fail every
            # later sync of the same values.
            self.say(f"Warning: {error.text}")

    def finish(self) -> None:
        """Bring the members, and the users and Secrets of the chart value `teams`, in line with the chart values.

        This Job runs after the StatefulSet has changed, and waits until every pod is a voter. Raises `CommandError`.
        """
        with self._as_hook():
            self._repeat(self._stateful_set)
            cas = self._repeat(self._settle_ca)
            if warning := cas.warning(self.release):
                self.say(f"Warning: {warning}")
            with self._connect(cas) as members:
                self._repeat(partial(self._restore_quorum, members))
                self._repeat(self._record_founding)
                # Update the teams before resizing, because a removed team must lose its access even if the resize
                # fails.
                problems = self._repeat(partial(self._apply_teams, members, cas, Wait(_SECRET_WAIT_S)))
                self._repeat(partial(self._resize, members))
                self._repeat(members.check_all_vote)
            if problems:
                raise CommandError(problems, hint="all other teams were set up successfully")
            self.say(f"The cluster serves at {self.release.service_url}.")

    @contextmanager
    def _as_hook(self) -> Iterator[None]:
        try:
            self._repeat(self._hooks.delete_outdated_jobs)
            yield
        except CommandError as error:
            is_rollback = False
            with suppress(CommandError):
                self._hooks.delete_outdated_jobs()
                is_rollback = self._hooks.is_rollback()
            # In a rollback, fail only if the quorum is at risk. A failed rollback hook leaves the release pending, and
            # Helm then refuses every upgrade.
            if not is_rollback or isinstance(error.__cause__, _QuorumAtRiskError):
                raise
            self.say(
                "Warning: the rollback continues despite this error: "
                f"{'; '.join(filter(None, (error.text, error.hint)))}"
            )

    def _repeat[Result](self, step: Callable[[], Result], *, is_hook: bool = True) -> Result:
        said = ""
        wait = Wait(self.deadline - time.monotonic(), pause_s_max=_PAUSE_S)
        while True:
            try:
                if not self._hooks.is_current(is_hook=is_hook):
                    raise NotYetError(
                        "the Helm release's current values differ from those that this Job was created with"
                    )
                return step()
            except (NotYetError, CoordError) as error:
                if not _may_pass(error):
                    raise CommandError(str(error), hint=self._see_logs) from error
                why = str(error)
                if wait.is_over:
                    raise CommandError(f"the Job timed out: {why}", hint=self._see_logs) from error
            if why != said:
                self.say(f"Waiting: {why}")
                said = why
            wait.pause()

    @property
    def _see_logs(self) -> str:
        return f"'{self.release.kubectl} logs -l app.kubernetes.io/name={self.release.name}' shows the logs of the pods"

    @property
    def _hooks(self) -> Hooks:
        return Hooks(self.release, self.api, self.values.digest)

    @property
    def _teams(self) -> Teams:
        return Teams(self.release, self.api, self.values.teams, self.say, may_update=bool(self.values.digest))

    def _apply_teams(self, members: Members, cas: Cas, wait: Wait) -> str:
        """Create or update the teams' users and Secrets, and return a message about the teams that failed, or ""."""
        problems = self._teams.apply(members.client, cas.for_clients)
        text = ". ".join(problem.text for problem in problems)
        may_pass = any(isinstance(problem, NotYetError) for problem in problems)
        if may_pass and not (wait.is_over and self._hooks.is_rollback()):
            raise NotYetError(text)
        return text

    def _check_update_has_begun(self) -> None:
        found = self._stateful_set()
        if (found.size, found.template) != (self.values.size, self.values.template) or not found.revision:
            raise NotYetError(
                f"the StatefulSet {self.release.name} has not been updated to this Job's chart values yet"
            )

    def _unblock_pods(self, members: Members, wait: Wait) -> None:
        Rollout(self.release, self.api, self.say).unblock(self._stateful_set(), wait.waited_s)
        self._restore_quorum(members)

    def _record_founding(self) -> None:
        """Tell the pods that the release has a cluster. Call this when it has a quorum, and before a team can write."""
        if self.values.digest:
            self.api.patch("configmaps", self.release.namespace, self.release.name, {"data": {FOUNDED: "true"}})

    def _may_ca_come_with_release(self) -> bool:
        """Return True if this is a first installation and the operator's CA Secret does not exist yet.

        A parent chart may provide that Secret, but it is only applied after this hook. The pods and the later Jobs wait
        for it.
        """
        own = self.values.ca_secret
        if not own or self.release.stateful_set(self.api):
            return False
        return self.api.secret(self.release.namespace, own) is None

    def _settle_ca(self) -> Cas:
        keeps_copy = bool(self.values.digest)
        secrets = CaSecrets(self.release, self.api, self.values.ca_secret, keeps_copy, self.work, self.say)
        return secrets.settle(self._teams.have_secrets)

    @contextmanager
    def _connect(self, cas: Cas, *, is_hook: bool = True) -> Iterator[Members]:
        stateful_set = self._repeat(partial(self.release.stateful_set, self.api), is_hook=is_hook)
        pods = self.release.pods(max(self.values.size, stateful_set.replicas if stateful_set else 0))
        with file_errors():
            root = root_profile(write_ca(self.work, texts_of(cas.active)), *map(self.release.client_url, pods))
        with connect(root) as client:
            yield Members(self.release, client, self.say)

    def _stateful_set(self) -> StatefulSet:
        if (found := self.release.stateful_set(self.api)) is None:
            raise NotYetError(f"the StatefulSet {self.release.name} does not exist")
        return found

    def _check_name_stays(self) -> None:
        former = self.values.former_name
        if (
            former
            and not self.release.stateful_set(self.api)
            and evolve(self.release, name=former).stateful_set(self.api)
        ):
            text = (
                f"the release's existing StatefulSet is called {former}, but this upgrade would create "
                f"{self.release.name}, which would start without the data"
            )
            raise CommandError(text, hint=f"set the chart value fullnameOverride={former}; nothing was changed")

    def _check_storage_stays(self) -> None:
        if (found := self.release.stateful_set(self.api)) is None:
            return
        if found.storage != self.values.storage:
            hint = f"to change it anyway, first run '{self.release.kubectl} delete --cascade=orphan statefulset/"
            hint += (
                f"{self.release.name}'. Only new volume claims then get the new value, so delete the claims that are "
            )
            hint += "Pending, and their pods"
            raise CommandError(
                "cannot change the chart value 'storage', because Kubernetes does not allow changing the volume "
                "claims of a StatefulSet",
                hint=hint,
            )

    def _resize_ahead(self, members: Members) -> None:
        """Resize the cluster as far as is possible before Helm updates the StatefulSet.

        A missing quorum does not always block the update, because the update may be what repairs the cluster.
        """
        if (found := self.release.stateful_set(self.api)) is None:
            return
        size = self.values.size
        restarts = found.template != self.values.template
        may_wait = not self._hooks.is_rollback()
        try:
            voters = self._restore_quorum(members)
        except CoordError as error:
            if found.replicas > size and found.ready:
                raise _QuorumAtRiskError(str(error)) from error
            if self._pods_of_voters(members) > size and may_wait and not restarts:
                raise
            self._scale(size)
            return
        if restarts and may_wait:
            self._check_restart_is_safe(found, len(voters))
        try:
            members.remove_beyond(size)
        except CoordError as error:
            raise _QuorumAtRiskError(str(error)) from error
        self._scale(size)
        # The cluster refuses to add a member while a voter is down. Ignore that here, since the later Jobs try again.
        with suppress(CoordError):
            members.add(self.release.pods(size))

    def _resize(self, members: Members) -> None:
        self._restore_quorum(members)
        members.remove_beyond(self.values.size)
        self._scale(self.values.size)
        members.add(self.release.pods(self.values.size))

    def _restore_quorum(self, members: Members) -> list[int]:
        """Return the pod ordinals of the voting members.

        If there is no quorum, scale the StatefulSet up so that every voter has a pod again, and raise `CoordError`.
        """
        try:
            return members.voters()
        except CoordError:
            if (needed := self._pods_of_voters(members)) > self._stateful_set().replicas:
                self._scale(needed)
            raise

    def _pods_of_voters(self, members: Members) -> int:
        with suppress(CoordError):
            return max(members.voters(linearizable=False), default=0) + 1
        return 0

    def _scale(self, replicas: int) -> None:
        """Scale the StatefulSet to `replicas`, unless it already has that number.

        Scaling makes this Job an owner of the `replicas` field, after which Helm 4 reports a conflict unless the field
        has the value that Helm wants to set.
        """
        if self._stateful_set().replicas != replicas:
            self.api.scale(self.release.namespace, self.release.name, replicas)
            self.say(f"StatefulSet {self.release.name}: scale to {replicas}")

    def _check_restart_is_safe(self, found: StatefulSet, voters: int) -> None:
        """Raise `NotYetError` if so many pods are down that restarting one more could cost the quorum.

        A rolling update ignores the PodDisruptionBudget, and a pod can only delay its own stop for its grace period.
        """
        # Always allow the upgrade if a rolling update is in progress, because only another update can fix one that is
        # stuck.
        if found.ready >= voters or found.is_updating:
            return
        if found.replicas < min(voters, self.values.size):
            self._scale(self.values.size)
        # Assume the worst case, in which all the pods that are down are among those that remain after the resize.
        staying = min(voters, self.values.size)
        if staying - (voters - found.ready) - 1 <= staying // 2:
            raise NotYetError(
                f"only {found.ready} of {voters} pods are ready, so restarting one could cost the cluster its quorum"
            )


def _may_pass(error: Exception) -> bool:
    """Return True if an error may be temporary, so that the Job should retry the step.

    For example, a learner may catch up, another Job may have just made the same change, or the pods may switch to
    another CA.
    """
    return is_outage(error) or isinstance(error, NotYetError | FailedPrecondition | NotFound | ConnectionFailed)
