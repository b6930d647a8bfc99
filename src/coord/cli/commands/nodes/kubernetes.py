"""`coord kubernetes`: what the pods and the Jobs of the Helm chart run."""

from __future__ import annotations

import json
import os
import random
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from attrs import evolve

from coord.cli.command import Command, Group
from coord.cli.commands.nodes.serve import OPTION_FLAGS, load_settings, run_node
from coord.cli.flags import Flag, Parsed, duration_value, int_value, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings
from coord.cli.stdio import show_message
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.config import ServeConfig
from coord.disk import RealDisk
from coord.errors import ConfigError
from coord.hosts.kubernetes.api import ApiServer
from coord.hosts.kubernetes.ca import MountedCa, root_profile
from coord.hosts.kubernetes.pod import LiveValues, Pod, settings_of_pod
from coord.hosts.kubernetes.release import Release
from coord.store.snapshot.contents import Contents


def _release(line: Parsed) -> Release:
    refuse_extra_arguments(line)
    namespace, _, name = line.text("release").partition("/")
    if not namespace or not name:
        raise bad_arguments(
            "--release must have the form NAMESPACE/NAME",
            "the Helm chart passes this flag: install the chart with 'helm install' instead of running this command",
        )
    return Release(name, namespace)


def _member(line: Parsed, settings: Settings) -> None:
    release = _release(line)
    run = Path(line.text("run-dir"))
    values = LiveValues(Path(line.text("values-dir")))
    try:
        size = values.size
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot read the chart's ConfigMap from {values.directory}: {error}") from None
    with file_errors():
        config = load_settings({**settings_of_pod(release, line.text("name"), size, run), **line.given}, os.environ)
        local_url = f"https://127.0.0.1:{config.listen_client_urls[0].port}"
        ca = MountedCa(Path(line.text("ca-dir")), Path(line.text("active-ca-dir")), run, local_url)
        ca.follow()
    pod = Pod(config, release, values, partial(_restore, values), ca, size)
    try:
        run_node(config, line.ignored, platform=pod)
    finally:
        with file_errors():
            pod.change_data()


def _delay_stop(line: Parsed, settings: Settings) -> None:
    # Imported lazily: a member's node is started from this module too, and would otherwise keep the client library in
    # memory for its whole life.
    from coord.hosts.kubernetes.members import Members, connect
    from coord.hosts.kubernetes.rollout import Rollout

    release = _release(line)
    rollout = Rollout(release, ApiServer.of_pod(os.environ), show_message)
    with connect(root_profile(Path(line.text("run-dir")), "https://127.0.0.1:7379")) as client:
        rollout.delay_stop(os.environ.get("POD", ""), Members(release, client, show_message))


def _restore(values: LiveValues, config: ServeConfig, file: Path, path: Path) -> Contents:
    # Imported lazily to save memory, because few members ever restore a backup.
    from coord.cli.commands.backups.snapshot.etcd_counts import compare
    from coord.cli.commands.backups.snapshot.files import open_snapshot
    from coord.cli.commands.backups.snapshot.restore import founders_of
    from coord.hosts.earlier_revisions import Traces
    from coord.store.offline.policy import IN_POD
    from coord.store.offline.restore import restore

    random64 = partial(random.SystemRandom().randrange, 1, 2**64)
    traces = Traces.around(config, file)
    policy = traces.inform(evolve(IN_POD, has_long_revisions=values.has_long_revisions))
    with open_snapshot(str(file)) as (read, name):
        contents = restore(RealDisk(), read, name, path, founders_of(config, policy), random64)
        compare(read, path)
    return evolve(contents, notes=[*contents.notes, *traces.remember(contents.restored_revision)])


def _teams_value(text: str) -> dict[str, Any]:
    teams = json.loads(text)
    if not isinstance(teams, dict) or not all(isinstance(team, dict) for team in teams.values()):
        raise ValueError("must be a JSON object with an object for each team")
    return teams


def _settings_value(text: str) -> dict[str, str]:
    if not isinstance(settings := json.loads(text), dict):
        raise ValueError("must be a JSON object")
    return {name: value if isinstance(value, str) else json.dumps(value) for name, value in settings.items()}


def _check_settings(release: Release, settings: Mapping[str, str]) -> ServeConfig:
    """Validate the chart's `settings` as a node would, and return the config. Raises `CommandError`.

    Without this check, Helm would report success while the pods fail at every start.
    """
    of_pod = settings_of_pod(release, release.pods(1)[0], 1, Path())
    try:
        return load_settings({**of_pod, **settings}, {})
    except ConfigError as error:
        raise CommandError(str(error), hint="fix 'settings' in the Helm values; nothing was changed") from None


def _run_job(name: str, line: Parsed, settings: Settings) -> None:
    # Imported lazily: the Jobs need the client library, which a member's node should not load.
    from coord.hosts.kubernetes.jobs import Job, Values

    release = _release(line)
    config = _check_settings(release, line.given.get("settings", {}))
    if line.given.get("teams") and not config.client_cert_optional:
        # The chart's `teams` get client profiles without a certificate, which nodes that require one will refuse. This
        # warning is based on the settings and not on a test connection, because the profiles are saved before the
        # members run with the new settings.
        show_message(
            "Warning: the profiles that the chart creates for 'teams' have no client certificate, so the nodes would "
            "refuse them: set client-cert-optional in 'settings'"
        )
    # The chart passes these values as environment variables, because `helm upgrade --reuse-values` may keep the 0.6
    # image, which would reject unknown flags.
    of_chart = os.environ.get("VALUES_DIGEST", ""), os.environ.get("HELM_RELEASE", "")
    texts = line.text("ca-secret"), line.text("template"), line.text("storage")
    values = Values(line.number("size"), line.given.get("teams", {}), *texts, *of_chart)
    deadline = time.monotonic() + line.seconds("timeout")
    step = {"prepare": Job.prepare, "unblock": Job.unblock, "finish": Job.finish}[name]
    step(Job(release, values, ApiServer.of_pod(os.environ), Path(line.text("run-dir")), deadline, show_message))


_COMMON: Final = (
    Flag("release", "The namespace and the name of the Helm release.", "", text_value, "NAMESPACE/NAME"),
    # The default is /dev/shm, which is private to each pod. An emptyDir volume is not used, because it would make
    # `kubectl drain` refuse to drain the host.
    Flag("run-dir", "An in-memory directory for private keys.", "/dev/shm", text_value, "DIR"),
)


def _job(name: str, text: str) -> Command:
    return Command(
        name,
        partial(_run_job, name),
        usage="--release=NAMESPACE/NAME [flags]",
        text=text,
        examples=f"""coord kubernetes {name} --release=coord/coord --teams='{{"shop": {{"namespace": "shop/"}}}}'""",
        flags=(
            *_COMMON,
            Flag("size", "The number of members: 'size' in the Helm values.", 3, int_value, "N"),
            Flag(
                "teams",
                "The teams that get a user and a Secret: 'teams' in the Helm values.",
                None,
                _teams_value,
                "JSON",
            ),
            Flag("settings", "The nodes' settings: 'settings' in the Helm values.", None, _settings_value, "JSON"),
            Flag("ca-secret", "The name of the Secret with the CA: 'caSecret' in the Helm values.", "", str, "NAME"),
            Flag(
                "template",
                "A hash of the new pod template. If it differs from the current one, the pods will restart.",
                "",
                str,
                "HASH",
            ),
            Flag("storage", "A hash of 'storage' in the Helm values, which must not change.", "", str, "HASH"),
            Flag("timeout", "Total time that the Job may wait.", 240.0, duration_value, "DURATION"),
        ),
        has_global_flags=False,
    )


kubernetes = Group(
    "kubernetes",
    text="Run a pod or a Job of the Helm chart. The chart gives these commands their flags.",
    commands=(
        Command(
            "member",
            _member,
            usage="--release=NAMESPACE/NAME --name=POD [flags]",
            text="""
            Run the node of a pod, with TLS and auto-rejoin.

            It also accepts the flags of 'coord serve'. It writes root's profile to root.toml in --run-dir.
            """,
            examples="coord kubernetes member --release=coord/coord --name=coord-0",
            flags=(
                *_COMMON,
                Flag("ca-dir", "Where the Secret with the CA is mounted.", "/etc/coord-ca", text_value, "DIR"),
                Flag(
                    "active-ca-dir",
                    "Where the Secret with the chart's copy of the active CA is mounted.",
                    "/etc/coord-active",
                    text_value,
                    "DIR",
                ),
                Flag("values-dir", "Where the ConfigMap is mounted.", "/etc/coord-values", text_value, "DIR"),
                *OPTION_FLAGS,
            ),
            has_global_flags=False,
            has_log=True,
        ),
        Command(
            "delay-stop",
            _delay_stop,
            usage="--release=NAMESPACE/NAME [flags]",
            text="Wait until this pod can stop without breaking the quorum. This is a member's preStop hook.",
            examples="coord kubernetes delay-stop --release=coord/coord",
            flags=_COMMON,
            has_global_flags=False,
        ),
        _job("prepare", "Check the Helm values, create the CA, and add or remove members."),
        _job("unblock", "Help the pods become ready: replace stuck pods, and add members and users."),
        _job("finish", "Enable authentication, and give each team its user and its Secret."),
    ),
)
