"""The chart's Jobs. `prepare` runs before the StatefulSet changes, `unblock` meanwhile, and `finish` afterwards.

`kubectl apply` starts all at once, in any order with the other objects. So each step looks at what is there, and does
only what is missing. A step that has to wait is simply repeated.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from attrs import evolve, frozen

from coord.client.core.retry import is_outage
from coord.errors import ConnectionFailed, CoordError, FailedPrecondition, NotFound
from coord.tools.errors import CommandError, NotYetError, file_errors
from coord.tools.kubernetes.advice import Advice
from coord.tools.kubernetes.api import Api
from coord.tools.kubernetes.ca import Cas, root_profile, texts_of, write_ca
from coord.tools.kubernetes.ca_secrets import CaSecrets
from coord.tools.kubernetes.hooks import Hooks
from coord.tools.kubernetes.members import Members, connect
from coord.tools.kubernetes.release import Release, StatefulSet
from coord.tools.kubernetes.rollout import Rollout
from coord.tools.kubernetes.teams import Teams
from coord.tools.wait import Wait

Result = TypeVar("Result")

_PAUSE_S: Final = 1.0
_SECRET_WAIT_S: Final = 3.0
"""In a rollback, a team's Secret is waited for only this long, because its namespace may be gone for good."""


@frozen
class Values:
    """What the Jobs need of the values that are being applied."""

    size: int
    teams: Mapping[str, Mapping[str, Any]]
    ca_secret: str
    """Empty if the chart makes the CA."""
    template: str
    storage: str
    """See `StatefulSet` for these two."""
    digest: str = ""
    """A hash of all values. Empty under 0.6's chart, whose Jobs have fewer permissions."""
    former_name: str = ""
    """The name that 0.6's chart gave to the objects of this release."""


class _QuorumAtRiskError(NotYetError):
    """The cluster serves, and would stop if Helm went on."""


@frozen
class Job:
    """One run of a Job. `work` is a directory in memory. At `deadline`, by `time.monotonic`, it waits no longer."""

    release: Release
    values: Values
    api: Api
    work: Path
    deadline: float
    say: Callable[[str], None]

    def prepare(self) -> None:
        """Refuse bad values, create the CA, and change the members while their pods run. Raises `CommandError`."""
        with self._as_hook():
            self._repeat(self._hooks.reset_unblock)
            if not self._repeat(self._hooks.is_rollback):
                self._teams.check()
                self._repeat(self._check_name_stays)
                self._repeat(self._check_storage_stays)
            if self._repeat(self._may_ca_come_with_release):
                self.say(f"The Secret {self.values.ca_secret} of the value caSecret must come with this installation.")
                return
            with self._connect(self._repeat(self._settle_ca)) as members:
                self._repeat(partial(self._resize_ahead, members))

    def unblock(self) -> None:
        """Do what pods need to get ready, and what must not wait for that. `finish` reports what has failed.

        `helm --wait`, Flux and Argo CD run `finish` only once all pods of the release are ready, also a parent chart's.
        """
        repeat = partial(self._repeat, is_hook=False)
        try:
            repeat(self._check_update_has_begun)
            cas = self._repeat(self._settle_ca, is_hook=False)
            with self._connect(cas, is_hook=False) as members:
                repeat(partial(self._unblock_pods, members, Wait()))
                repeat(partial(evolve(self._teams, is_early=True).apply, members.client, cas.for_clients))
                repeat(partial(self._resize, members))
        except CommandError as error:
            # This Job is no hook. If it failed, Argo CD would fail each further sync of these values.
            self.say(f"Warning: {error.text}")

    def finish(self) -> None:
        """Make the members and the teams match, and wait until each pod is a voter. Raises `CommandError`."""
        with self._as_hook():
            self._repeat(self._stateful_set)
            cas = self._repeat(self._settle_ca)
            if warning := cas.warning(self.release):
                self.say(f"Warning: {warning}")
            with self._connect(cas) as members:
                self._repeat(partial(self._restore_quorum, members))
                # The teams come first, because one must lose its access even if the size cannot change.
                problems = self._repeat(partial(self._apply_teams, members, cas, Wait(_SECRET_WAIT_S)))
                self._repeat(partial(self._resize, members))
                self._repeat(members.check_all_vote)
            if problems:
                raise CommandError(problems, hint="the other teams are in place")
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
            # If a hook of a rollback fails, Helm leaves the release pending, and refuses each upgrade.
            if not is_rollback or isinstance(error.__cause__, _QuorumAtRiskError):
                raise
            self.say(f"Warning: the rollback goes on, although {'; '.join(filter(None, (error.text, error.hint)))}")

    def _repeat(self, step: Callable[[], Result], *, is_hook: bool = True) -> Result:
        said = ""
        wait = Wait(self.deadline - time.monotonic(), pause_s_max=_PAUSE_S)
        while True:
            try:
                if not self._hooks.is_current(is_hook=is_hook):
                    raise NotYetError("the release has other values than this Job")
                return step()
            except (NotYetError, CoordError) as error:
                if not _may_pass(error):
                    raise CommandError(str(error), hint=self._see_logs) from error
                why = Advice(self.release, "POD", lambda: self.values.size).reword(str(error))
                if wait.is_over:
                    raise CommandError(f"the Job has waited in vain: {why}", hint=self._see_logs) from error
            if why != said:
                self.say(f"Waiting: {why}")
                said = why
            wait.pause()

    @property
    def _see_logs(self) -> str:
        return f"'{self.release.kubectl} logs -l app.kubernetes.io/name={self.release.name}' shows what the pods say"

    @property
    def _hooks(self) -> Hooks:
        return Hooks(self.release, self.api, self.values.digest)

    @property
    def _teams(self) -> Teams:
        return Teams(self.release, self.api, self.values.teams, self.say, may_update=bool(self.values.digest))

    def _apply_teams(self, members: Members, cas: Cas, wait: Wait) -> str:
        """Return the problems of single teams."""
        problems = self._teams.apply(members.client, cas.for_clients)
        text = ". ".join(problem.text for problem in problems)
        may_pass = any(isinstance(problem, NotYetError) for problem in problems)
        if may_pass and not (wait.is_over and self._hooks.is_rollback()):
            raise NotYetError(text)
        return text

    def _check_update_has_begun(self) -> None:
        found = self._stateful_set()
        if (found.size, found.template) != (self.values.size, self.values.template) or not found.revision:
            raise NotYetError(f"the StatefulSet {self.release.name} does not have these values")

    def _unblock_pods(self, members: Members, wait: Wait) -> None:
        Rollout(self.release, self.api, self.say).unblock(self._stateful_set(), wait.waited_s)
        self._restore_quorum(members)

    def _may_ca_come_with_release(self) -> bool:
        """A parent chart's Secret is applied only after this hook. The pods and the later Jobs wait for it."""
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
            text = f"the release has the StatefulSet {former}, and {self.release.name} would begin without its data"
            raise CommandError(text, hint=f"set the value fullnameOverride={former}; nothing was changed")

    def _check_storage_stays(self) -> None:
        if (found := self.release.stateful_set(self.api)) is None:
            return
        if found.storage != self.values.storage:
            hint = f"to go on, first run '{self.release.kubectl} delete --cascade=orphan statefulset/"
            hint += f"{self.release.name}'. Then only new claims get the new value, so delete the claims that are "
            hint += "Pending, and their pods"
            raise CommandError("Kubernetes lets no StatefulSet change its claims, so storage must stay", hint=hint)

    def _resize_ahead(self, members: Members) -> None:
        """Do what can be done before the StatefulSet changes. That change may be what mends the cluster."""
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
        # No member is added while a voter is down. The later Jobs try again.
        with suppress(CoordError):
            members.add(self.release.pods(size))

    def _resize(self, members: Members) -> None:
        self._restore_quorum(members)
        members.remove_beyond(self.values.size)
        self._scale(self.values.size)
        members.add(self.release.pods(self.values.size))

    def _restore_quorum(self, members: Members) -> list[int]:
        """Return the voters. If there is no quorum, bring back the pods that voters lack, and raise `CoordError`."""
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
        """Whoever has scaled once owns the field `replicas`. Helm 4 then accepts only the value that it wants."""
        if self._stateful_set().replicas != replicas:
            self.api.scale(self.release.namespace, self.release.name, replicas)
            self.say(f"StatefulSet {self.release.name}: scale to {replicas}")

    def _check_restart_is_safe(self, found: StatefulSet, voters: int) -> None:
        """An update ignores the disruption budget, and a pod delays its stop only for its grace period."""
        # An update that is stuck can only be ended by another one.
        if found.ready >= voters or found.is_updating:
            return
        if found.replicas < min(voters, self.values.size):
            self._scale(self.values.size)
        # The pods that are down may be among those that stay.
        staying = min(voters, self.values.size)
        if staying - (voters - found.ready) - 1 <= staying // 2:
            raise NotYetError(
                f"only {found.ready} of {voters} pods are ready, so the restart of one could stop the cluster"
            )


def _may_pass(error: Exception) -> bool:
    """A learner may catch up, another Job may have made the same change, and the pods may get another CA."""
    return is_outage(error) or isinstance(error, NotYetError | FailedPrecondition | NotFound | ConnectionFailed)
