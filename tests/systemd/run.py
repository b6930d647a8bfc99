"""`make systemd`: runs coord under a real systemd. Commands come from the manual where they can."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any

from tests.docs.test_runbooks import Page

from . import image
from .machine import Host, Machine, booted

SETTINGS = "/etc/coord/coord.toml"


def wait_until_ready(*hosts: Host) -> None:
    for host in hosts:
        host.until("systemctl is-active coord")
        host.until(f"curl -fs http://127.0.0.1:7379/readyz || curl -fsSk https://{host.address}:7379/readyz")


def check_data(host: Host) -> None:
    wait_until_ready(host)
    assert host.run("coord get greeting") == "greeting\nhello"


def add_disks(host: Host, *places: str) -> None:
    """Move each place to a disk that a boot has to wait for."""
    host.run(r"""systemctl stop coord
        printf '%s\n' '[Unit]' DefaultDependencies=no '[Service]' Type=oneshot RemainAfterExit=yes \
            'ExecStart=sh -c "until [ -e /disk%i.here ]; do sleep 1; done"' > /etc/systemd/system/disk@.service""")
    for number, place in enumerate(places):
        host.run(f"""mv {place} /disk{number}; mkdir {place}
            echo '/disk{number} {place} none bind,nofail,x-systemd.requires=disk@{number}.service' >> /etc/fstab""")


def let_disks_come(host: Host, *places: str) -> None:
    host.until("systemctl is-active basic.target")
    for number, place in enumerate(places):
        assert not host.run(f"sleep 3; ls -A {place}")
        assert host.unit("ActiveState") == "inactive", f"the unit does not wait for {place}"
        host.run(f"touch /disk{number}.here")


# One host, set up by hand.


def a_waiting_node_says_why(host: Host) -> None:
    host.create()
    host.run(f"""useradd --system --user-group --no-create-home coord
        cp /opt/coord/share/coord/coord.service /etc/systemd/system/; mkdir /etc/coord
        printf '%s\\n' 'auto-rejoin = true' \
            'initial-cluster = "default=http://127.0.0.1:7380,late=http://127.0.0.1:17380"' > {SETTINGS}
        systemctl enable --now coord; systemctl reload coord; sleep 12""")
    assert re.match("waiting: .*late", host.unit("StatusText"))
    assert (host.unit("ActiveState"), host.unit("NRestarts")) == ("active", "0")


def a_wrong_setting_is_not_restarted(host: Host) -> None:
    for line, remedy in (("nmae = 1", "nmae"), ('data-dir = "/srv"', "ReadWritePaths=")):
        host.run(f"echo '{line}' > {SETTINGS}; systemctl restart coord || sleep 3")
        assert (host.unit("ActiveState"), host.unit("NRestarts")) == ("failed", "0")
        assert remedy in host.unit("StatusText")
        host.logs("err", remedy)


def bad_directories_are_reported(host: Host) -> None:
    host.run(f"""printf '%s\\n' 'backup-dir = "/var/tmp"' 'archive-dir = "/srv"' 'audit = true' > {SETTINGS}
        systemctl start coord; coord put greeting hello""")
    host.logs("err", "backup-dir.*PrivateTmp=")
    host.logs("err", "archive-dir.*ReadWritePaths=")
    metrics = host.run("curl -s http://127.0.0.1:7379/metrics")
    assert set(re.findall(r'directory_unusable{setting="(\w+)-dir"} 1', metrics)) == {"archive", "backup"}
    assert '"node.directory.unusable"' in host.run(Page("operations.md")["Watch metrics and logs"][-1])


def the_journal_keeps_the_whole_audit(host: Host) -> None:
    # With a low limit, a few writes are enough.
    host.run("""echo RateLimitBurst=10 >> /etc/systemd/journald.conf; systemctl restart systemd-journald
        /opt/coord/bin/python -c 'import coord
with coord.connect_sync() as client: [client.put(f"audited/{n}", b"") for n in range(300)]'""")
    lines = host.run("sleep 1; journalctl --sync; journalctl -u coord -o cat | grep -c client.change.made.*audited/")
    host.run("sed -i /^RateLimit/d /etc/systemd/journald.conf; systemctl restart systemd-journald")
    assert lines == "300", f"the journal has {lines} of 300 lines"


def a_reload_keeps_the_process(host: Host) -> None:
    before = host.unit("MainPID")
    host.run(f"echo 'data-dir = \"/var/lib/coord/coord.data\"' > {SETTINGS}; systemctl reload coord")
    host.logs("warning", "config.restart.needed.*backup-dir")
    assert host.unit("MainPID") == before


def the_watchdog_leaves_stacks(host: Host) -> None:
    host.run(f"kill -STOP {host.unit('MainPID')}")
    host.logs("err", "coord/server/main.py")
    wait_until_ready(host)


def the_shipped_unit_waits_for_a_late_disk(host: Host) -> None:
    add_disks(host, "/var/lib/private/coord")
    host.shut_down()
    host.boot()
    let_disks_come(host, "/var/lib/private/coord")
    check_data(host)


def a_disk_that_the_unit_does_not_name_is_missed(host: Host) -> None:
    host.run(rf"""systemctl stop coord; install -d -o coord /srv/data; mkdir /etc/systemd/system/coord.service.d
        printf '[Service]\nReadWritePaths=/srv/data\n' > /etc/systemd/system/coord.service.d/data.conf
        chown -R coord /disk0; echo '/disk0/coord.data /srv/data none bind,nofail' >> /etc/fstab
        echo 'data-dir = "/srv/data"' > {SETTINGS}; systemctl daemon-reload; systemctl start --no-block coord""")
    host.logs("err", "RequiresMountsFor=/srv/data")
    assert not host.run("ls -A /srv/data; mount /srv/data 2> /dev/null")
    check_data(host)


# Three hosts, set up by `init` and `join`.


def invitations(output: str) -> list[str]:
    return re.findall(r"^coord join \S+", output, re.MULTILINE)


def check_cluster(hosts: list[Host]) -> None:
    wait_until_ready(*hosts)
    members = hosts[-1].run("coord member list")
    voters = re.findall(r", started, .*https://([\d.]+):7379.*false$", members, re.MULTILINE)
    assert sorted(voters) == sorted(host.address for host in hosts), members
    check_data(hosts[-1])
    for host in hosts:
        assert host.unit("NRestarts") == "0"


def init_and_join_make_a_secure_cluster(hosts: list[Host]) -> None:
    first, *others = hosts
    for host in hosts:
        host.create()
    joins = invitations(first.run(f"coord init --address {first.address}"))
    for host, join in zip(others, joins, strict=True):
        host.run(f"{join} --address {host.address}")
    first.run("coord put greeting hello")
    check_cluster(hosts)
    for host in hosts:
        refusal = first.run(f"""curl -sk https://{host.address}:7379/v3/kv/range -d '{{"key": "YQ=="}}'""")
        assert "user name is empty" in refusal, refusal
        host.until("ls /var/lib/coord-backups/*.snapshot")
        journal = host.run("systemctl reload coord; journalctl -o cat")
        assert not any(join.split()[-1] in journal for join in joins)
        assert '"level":"error"' not in journal
        host.logs("info", "config.reload.finished")


def all_hosts_reboot_and_one_has_late_disks(hosts: list[Host]) -> None:
    places = "/var/lib/coord", "/var/lib/coord-backups"
    add_disks(hosts[1], *places)
    hosts[0].kill()
    for host in hosts[1:]:
        host.shut_down()
    for host in hosts:
        host.boot()
    let_disks_come(hosts[1], *places)
    check_cluster(hosts)


def the_first_host_is_replaced(hosts: list[Host]) -> None:
    hosts.pop(0).kill()
    new = Host(hosts[0].machine, 4)
    new.create()
    wait_until_ready(*hosts)
    (join,) = invitations(hosts[0].run("coord invite --replace n1"))
    hosts.append(new)
    new.run(f"echo {join.split()[-1]} | coord join -")
    check_cluster(hosts)


def a_backup_is_restored(hosts: list[Host]) -> None:
    first, *others = hosts
    page = Page("backups.md")
    first.run(*page["Make a backup"])
    first.run("coord del greeting")
    stop, restore = page["Restore a backup"]
    for host in hosts:
        host.run(stop)
    # Two empty members are a majority, and must still found no cluster.
    for host in others:
        host.run("systemctl start coord")
        assert host.unit("StatusText").startswith("waiting: ")
    lines = [line for line in first.run(restore).splitlines() if line.startswith("coord join ")]
    for host, line in zip(others, lines, strict=True):
        host.run(line)
    check_cluster(hosts)


BY_HAND = (
    a_waiting_node_says_why,
    a_wrong_setting_is_not_restarted,
    bad_directories_are_reported,
    the_journal_keeps_the_whole_audit,
    a_reload_keeps_the_process,
    the_watchdog_leaves_stacks,
    the_shipped_unit_waits_for_a_late_disk,
    a_disk_that_the_unit_does_not_name_is_missed,
)
BY_INIT = (
    init_and_join_make_a_secure_cluster,
    all_hosts_reboot_and_one_has_late_disks,
    the_first_host_is_replaced,
    a_backup_is_restored,
)


def play(steps: Sequence[Callable[[Any], None]], hosts: Host | list[Host]) -> None:
    for step in steps:
        began = time.monotonic()
        print(step.__name__.replace("_", " "), end=": ", flush=True)
        step(hosts)
        print(f"ok ({time.monotonic() - began:.0f} s)", flush=True)


def save_journals(machine: Machine) -> None:
    file = image.BUILD / "journals.log"
    file.write_text(machine.run("for one in /hosts/h*; do journalctl --root=$one/root --merge -n 300 || true; done"))
    print(f"FAILED; the journals are in {file}", file=sys.stderr)


def main() -> None:
    print(f"== making the image in {image.BUILD}", flush=True)
    image.build()
    with booted() as machine:
        print("==", machine.run("systemctl --version").splitlines()[0], flush=True)
        try:
            play(BY_HAND, single := Host(machine, 9))
            single.kill()
            play(BY_INIT, [Host(machine, number) for number in (1, 2, 3)])
        except AssertionError:
            save_journals(machine)
            raise
    image.remove_disks()
    print("== all passed")


if __name__ == "__main__":
    main()
