"""The chart's two Jobs. `prepare` runs before Helm changes the StatefulSet, and `finish` afterwards.

Each step looks at what is there, and does only what is missing. So a step that has to wait is simply repeated.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

from attrs import frozen

from coord.atomic_file import write_atomically
from coord.client.connection.profile import Profile
from coord.client.recipes.outages import is_outage
from coord.client.sync.client import BlockingClient, connect_sync
from coord.errors import CoordError, FailedPrecondition
from coord.limits import LEARNERS_MAX
from coord.protocol.entries import Member
from coord.tools.certs.cluster_ca import new_ca
from coord.tools.certs.files import read_certificates
from coord.tools.errors import CommandError, NotYetError, file_errors
from coord.tools.kubernetes.advice import Advice
from coord.tools.kubernetes.api import Api
from coord.tools.kubernetes.release import CA_CERTIFICATE, CA_KEY, Release, root_profile
from coord.tools.kubernetes.teams import Teams
from coord.tools.wait import Wait

Result = TypeVar("Result")

SIZE_ANNOTATION: Final = "coord/size"
"""The value `size` of the running release. `kubectl scale` changes only the replicas."""
TEMPLATE_ANNOTATION: Final = "coord/template"
"""A hash of the StatefulSet's pod template."""
STORAGE_ANNOTATION: Final = "coord/storage"
"""A hash of the value `storage`."""
_CA_DAYS_MIN: Final = 180
"""A CA of cert-manager lasts 90 days by default."""
_PAUSE_S: Final = 1.0
_CALL_TIMEOUT_S: Final = 10.0


@frozen
class Values:
    """What the Jobs need of the values that Helm is about to apply."""

    size: int
    teams: Mapping[str, Mapping[str, Any]]
    ca_secret: str
    """Empty if the chart makes the CA."""
    template: str
    """See `TEMPLATE_ANNOTATION`."""
    storage: str
    """See `STORAGE_ANNOTATION`."""


@frozen
class Hook:
    """One run of a Job. `work` is a directory in memory. At `deadline`, by `time.monotonic`, it waits no longer."""

    release: Release
    values: Values
    api: Api
    work: Path
    deadline: float
    say: Callable[[str], None]

    def prepare(self) -> None:
        """Refuse bad values, create the CA, and change the members. Raises `CommandError`.

        A member must be removed while its pod runs, or the others could lose their quorum. And a pod is ready only as
        a member, so `helm upgrade --wait` would never get to `finish`.
        """
        self._repeat(self._teams)
        running = self._repeat(self._running)
        root = self._repeat(partial(self._root, may_create=not running))
        if not running:
            self._check_ca_lasts()
            return
        size = self.values.size
        annotations = running["metadata"]["annotations"]
        old_size = int(annotations[SIZE_ANNOTATION])
        if size - old_size > LEARNERS_MAX:
            raise CommandError(f"at most {LEARNERS_MAX} members can be added at once", hint="set size=5 first")
        if annotations.get(STORAGE_ANNOTATION) != self.values.storage:
            hint = f"to go on, first run 'kubectl -n {self.release.namespace} delete --cascade=orphan statefulset/"
            hint += f"{self.release.name}'. Then only new claims get the new value"
            raise CommandError("Kubernetes lets no StatefulSet change its claims, so storage must stay", hint=hint)
        # After one `kubectl scale`, kubectl owns the field `replicas` for good, and Helm 4 refuses to change it. It
        # does accept a field that has the value that it wants. More pods come first, because the quorum may need them.
        scale = partial(self.api.scale, self.release.namespace, self.release.name, size)
        if running["spec"]["replicas"] < size:
            self._repeat(scale)
        if annotations.get(TEMPLATE_ANNOTATION) != self.values.template:
            self._repeat(partial(self._check_restart_is_safe, old_size))
        # With the same size, the cluster need not answer. The upgrade may be what mends it.
        if old_size != size:
            with self._connect(root) as client:
                self._repeat(partial(self._resize, client))
        if running["spec"]["replicas"] > size:
            self._repeat(scale)

    def finish(self) -> None:
        """Apply the teams, and wait until each pod is a voter. Raises `CommandError`."""
        root = self._repeat(partial(self._root, may_create=False))
        teams = self._repeat(self._teams)
        with self._connect(root) as client:
            self._repeat(partial(teams.apply, client, self.say))
            self._repeat(partial(teams.create_secrets, root.cacert, self.say))
            # Claims that an earlier release has left can have other members.
            self._repeat(partial(self._resize, client))
            self._repeat(partial(self._check_voters, client))
        self.say(f"The cluster serves at {self.release.service_url}.")

    def _repeat(self, step: Callable[[], Result]) -> Result:
        said = ""
        wait = Wait(self.deadline - time.monotonic(), pause_s_max=_PAUSE_S)
        while True:
            try:
                return step()
            except NotYetError as error:
                why = str(error)
            except CoordError as error:
                # A change of members is refused while a learner catches up, or a pod restarts.
                if not (is_outage(error) or isinstance(error, FailedPrecondition)):
                    raise CommandError(str(error), hint=self._see_logs) from error
                why = Advice(self.release, "POD", lambda: self.values.size).reword(str(error))
            if wait.is_over:
                raise CommandError(f"the Job has waited in vain: {why}", hint=self._see_logs)
            if why != said:
                self.say(f"Waiting: {why}")
                said = why
            wait.pause()

    @property
    def _see_logs(self) -> str:
        release = self.release
        return f"'kubectl -n {release.namespace} logs -l app.kubernetes.io/name={release.name}' shows what the pods say"

    def _teams(self) -> Teams:
        return Teams.read(self.release, self.api, self.values.teams)

    def _running(self) -> Mapping[str, Any]:
        """Return the StatefulSet, or nothing if no release has made one."""
        found = self.api.stateful_set(self.release.namespace, self.release.name) or {}
        return found if SIZE_ANNOTATION in found.get("metadata", {}).get("annotations", {}) else {}

    def _root(self, *, may_create: bool) -> Profile:
        namespace = self.release.namespace
        name = self.values.ca_secret or self.release.secret("ca")
        if (texts := self.api.secret(namespace, name)) is None:
            if self.values.ca_secret:
                raise NotYetError(f"the Secret {namespace}/{name} of the value caSecret does not exist")
            if not may_create:
                # The pods would read the new CA at once, and refuse each other's certificates.
                hint = "put your copy back; or uninstall, delete the Secrets of the teams, and install again"
                raise CommandError(f"the Secret {namespace}/{name} with the CA of the cluster is gone", hint=hint)
            texts = dict(zip((CA_CERTIFICATE, CA_KEY), new_ca(), strict=True))
            self.api.create_secret(namespace, name, texts, "kubernetes.io/tls")
            self.say(f"Secret {namespace}/{name}: create")
        with file_errors():
            for key in (CA_CERTIFICATE, CA_KEY):
                write_atomically(self.work / key, texts.get(key, ""), 0o600)
        try:
            return root_profile(self.work, *map(self.release.client_url, self.release.pods(self.values.size)))
        except CommandError as error:
            why = error.text.replace(f"{self.work}/", "")
            hint = f"it needs the certificate of a CA in {CA_CERTIFICATE}, and its key in {CA_KEY}"
            raise CommandError(f"the Secret {namespace}/{name} cannot be used: {why}", hint=hint) from None

    def _check_ca_lasts(self) -> None:
        """A renewal reaches the members. But the teams' Secrets have a copy of the CA, and are never replaced."""
        end = read_certificates(self.work / CA_CERTIFICATE)[0].not_valid_after_utc
        if end < datetime.now(UTC) + timedelta(days=_CA_DAYS_MIN):
            hint = "give it ten years; with cert-manager, set duration: 87600h"
            raise CommandError(
                f"the CA expires on {end:%Y-%m-%d}, and the teams' profiles would end with it", hint=hint
            )

    def _connect(self, root: Profile) -> BlockingClient:
        return connect_sync(root.endpoints, timeout=_CALL_TIMEOUT_S, tls=root.tls(), profile="")

    def _check_restart_is_safe(self, old_size: int) -> None:
        """An update ignores the disruption budget. It stops the last pod even while the first is down."""
        status = self._running().get("status", {})
        ready = status.get("readyReplicas", 0)
        # Without a quorum there is none to lose. And an update that is stuck can only be ended by another one.
        if ready >= old_size or ready <= old_size // 2 or status.get("currentRevision") != status.get("updateRevision"):
            return
        # The pods that are down may be among those that stay.
        staying = min(old_size, self.values.size)
        if staying - (old_size - ready) - 1 <= staying // 2:
            raise NotYetError(
                f"only {ready} of {old_size} pods are ready, so the restart of one could stop the cluster"
            )

    def _resize(self, client: BlockingClient) -> None:
        # When Helm gives up, it deletes this Job's account, but not the Job. This request fails from then on.
        self._running()
        pods = {_host(self.release.peer_url(pod)): pod for pod in self.release.pods(self.values.size)}
        members = {_host(member.peer_urls[0]): member for member in client.member_list().members}
        if leaving := [member for host, member in members.items() if host not in pods]:
            client.member_remove(*(member.id for member in leaving))
            for member in leaving:
                self.say(f"member {_name(member)}: remove")
        for host, pod in pods.items():
            if host not in members:
                client.member_add([self.release.peer_url(pod)])
                self.say(f"member {pod}: add")

    def _check_voters(self, client: BlockingClient) -> None:
        if learners := sorted(_name(member) for member in client.member_list().members if member.is_learner):
            raise NotYetError(f"these members have not caught up: {', '.join(learners)}")


def _host(url: str) -> str:
    """A cluster that began without TLS lists its members with another scheme."""
    return urlsplit(url).hostname or ""


def _name(member: Member) -> str:
    return member.name or _host(member.peer_urls[0]).partition(".")[0]
