"""A host with SeaweedFS, and the manual's timer that saves to it."""

from __future__ import annotations

import re
import shlex

from bench.harness.seaweedfs import BUCKET, IDENTITIES, SECRET, SERVER_FLAGS
from tests.docs.operations.test_runbooks import Page

from .machine import Host

URL = f"s3://{BUCKET}/coord/"


def serve_bucket(host: Host) -> str:
    """Start the storage, and return the variables with which a command can use it."""
    addresses = f"-ip={host.address} -ip.bind={host.address}"
    host.run(f"""echo {shlex.quote(IDENTITIES)} > s3.json
        systemd-run --unit=storage --same-dir /weed server {addresses} {shlex.join(SERVER_FLAGS)}""")
    host.until(f"curl -fs -X POST http://{host.address}:8888/buckets/{BUCKET}/")
    host.until(f"curl -fs -F file=@/usr/bin/curl http://{host.address}:8888/buckets/{BUCKET}/probe")
    endpoint = f"http://{host.address}:8333"
    host.until(f"curl -fs {endpoint}/{BUCKET}")
    return f"AWS_ENDPOINT_URL={endpoint} AWS_ACCESS_KEY_ID=key-of-admin AWS_SECRET_ACCESS_KEY={SECRET}"


def start_timer(members: list[Host], variables: str, make_profile: str = "") -> None:
    """Follow the manual on the first member. `make_profile` replaces its step that adds the user."""
    host = members[0]
    settings, add_user, start = Page("backups.md")["Save to a bucket each day"]
    settings = re.sub(r"AWS_.*KEY.*\n", "", settings).replace("YOUR-BUCKET", BUCKET)
    host.run(settings.replace("AWS_REGION=YOUR-REGION", "\n".join(variables.split())))
    host.run(make_profile or add_user)
    host.run("test ! -e first.snapshot")
    # The alert is on before the timer has ever run.
    metrics = f"curl -sk https://{{{','.join(one.address for one in members)}}}:7379/metrics"
    host.until(f"{metrics} | grep -Fx 'coord_backup_expected_every_seconds 86400'")
    host.run(re.sub(r".*# not with the Debian package\n", "", start))
    host.until(f"journalctl -u coord-backup | grep -F 'Snapshot saved at {URL}coord-'")
    assert "coord-backup.service" in host.run("systemctl list-timers coord-backup.timer")
    assert "04:00:00" in host.run("systemctl show coord-backup.timer -p TimersCalendar")


def check_failure_fails_the_unit(host: Host) -> None:
    """The unit fails at once with wrong credentials, and nothing keeps it from running again."""
    host.run(f"sed -i s/{SECRET}/wrong-{SECRET}/ /etc/coord/backup.env")
    host.run("systemctl start --no-block coord-backup")
    host.until("systemctl is-failed coord-backup")
    journal = host.until("journalctl -u coord-backup -o cat | grep -C99 'Error: .*credentials'")
    assert SECRET not in journal
    assert journal.count("Error: ") == 1
    host.run(f"sed -i s/wrong-{SECRET}/{SECRET}/ /etc/coord/backup.env; systemctl start coord-backup")


def check_timer_is_off(host: Host) -> None:
    state = host.run("systemctl show coord-backup.timer -p ActiveState -p UnitFileState")
    assert sorted(state.split()) == ["ActiveState=inactive", "UnitFileState=disabled"]
