"""`make systemd`: runs coord under a real systemd. Commands come from the manual where they can."""

from __future__ import annotations

import re
import shlex
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

from tests.docs.operations.test_runbooks import Page

from . import bucket, image, last_release
from .machine import Host, Machine, booted

SETTINGS = "/etc/coord/coord.toml"
SPARE_NUMBERS = count(10)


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
        mkdir /etc/coord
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
    assert '"node.directory.unusable"' in host.run(*Page("operations.md")["The journal"])


def the_journal_keeps_the_whole_audit(host: Host) -> None:
    # With a low limit, a few writes are enough.
    host.run("""echo RateLimitBurst=10 >> /etc/systemd/journald.conf; systemctl restart systemd-journald
        /usr/lib/coord/current/bin/python -c 'import coord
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


# One host, set up by `init`, with the units of `coord dns` and `coord render`.

SERVICE_UNITS = "coord-dns coord-render"


def check_services_follow(host: Host) -> None:
    """Move the only instance, after a restart of the node has made both units connect and log in again."""
    address = f"10.1.0.{next(SPARE_NUMBERS)}"
    host.run(f"""systemctl stop instance || :; systemctl restart coord
        systemd-run --unit=instance --collect coord register web {address}:80""")
    host.until(f"drill -p 8600 @127.0.0.1 web.service.coord | grep -F {address}")
    host.until(f"grep -F 'server {address}:80;' /etc/nginx/nginx.conf")


@contextmanager
def without_restart_of_services(host: Host) -> Iterator[None]:
    show = f"systemctl show -p MainPID {SERVICE_UNITS}"
    before = host.run(show)
    yield
    check_services_follow(host)
    assert host.run(show) == before, "a unit has restarted"


def dns_and_render_start(host: Host) -> None:
    host.create()
    host.run(f"coord init --address {host.address}")
    template = (image.ROOT / "examples/shop/nginx.conf.j2").read_text().replace("nginx.pid", "/run/nginx.pid")
    host.run(f"echo {shlex.quote(template)} > /etc/nginx/nginx.conf.j2")
    start = re.sub(r".*# not with the Debian package\n", "", Page("services.md")["Under systemd"][0])
    host.run(start)
    host.run(start.replace("dns", "render"))
    check_services_follow(host)
    for unit in ("coord", *SERVICE_UNITS.split()):
        host.run(f"grep -zx PYTHON_JIT=0 /proc/$(systemctl show {unit} --value -p MainPID)/environ")
    assert host.run("stat -c %U:%a /etc/coord/dns.toml") == "root:600"
    assert host.run("stat -c %u /proc/$(systemctl show coord-dns --value -p MainPID)") != "0"


def the_package_uses_the_cas_and_time_zones_of_the_host(host: Host) -> None:
    """The node stands in for any server with a private CA. Python's OpenSSL and the library for buckets both ask it."""
    url = f"https://{host.address}:7379"
    fetch = (
        f"/usr/lib/coord/current/bin/python -c 'import urllib.request as r; print(r.urlopen(\"{url}/livez\").status)'"
    )
    variables = f"AWS_ENDPOINT_URL={url} AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret"
    ask = f"{fetch} 2>&1 || :; {variables} coord snapshot list s3://bucket/ 2>&1 || :"
    before = host.run(ask)
    assert "CERTIFICATE_VERIFY_FAILED" in before, before
    assert "is not trusted" in before, before
    host.run("cp /etc/coord/ca.crt /usr/local/share/ca-certificates; update-ca-certificates")
    after = host.run(ask)
    assert after.startswith("200\n"), after
    assert "404" in after, after
    host.run("""mkdir /usr/share/zoneinfo/Test; cp /usr/share/zoneinfo/Asia/Tokyo /usr/share/zoneinfo/Test/Zone
        coord once zone --every 1d --timezone Test/Zone -- true""")


def they_follow_a_new_password(host: Host) -> None:
    with without_restart_of_services(host):
        for line in Page("services.md")["Under systemd"][1].splitlines():
            host.run(line)
            host.run(line.replace("dns", "render"))


def they_follow_a_new_ca(host: Host) -> None:
    with without_restart_of_services(host):
        host.run("coord ca rotate")
        for name in ("dns", "render"):
            host.run(f"coord profile refresh /etc/coord/{name}.toml")
        host.run("coord ca rotate --yes")


def they_outlast_a_missing_and_a_broken_profile(host: Host) -> None:
    with without_restart_of_services(host):
        host.run("mv /etc/coord/{dns,render}.toml .; sleep 3")
        host.run("for name in dns render; do head -c 200 $name.toml > /etc/coord/$name.toml; done")
        host.until("journalctl -u coord-dns | grep 'keeps using the last valid version'")
        host.run("mv {dns,render}.toml /etc/coord")
        host.until("cmp /etc/coord/dns.toml /run/coord-dns/profile")
    host.run("systemctl stop coord-dns")
    host.until("! systemctl is-active coord-dns.path coord-dns-reload")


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
        assert (host.unit("ActiveState"), host.unit("UnitFileState")) == ("inactive", "disabled")
    first.run("if systemctl start coord; then exit 1; fi; test ! -e /var/lib/coord")
    output = first.run(f"coord init --address {first.address}")
    join_all(others, output)
    first.run("coord put greeting hello")
    check_cluster(hosts)
    for host in hosts:
        refusal = first.run(f"""curl -sk https://{host.address}:7379/v3/kv/range -d '{{"key": "YQ=="}}'""")
        assert "user name is empty" in refusal, refusal
        host.until("ls /var/lib/coord-backups/*.snapshot")
        journal = host.run("systemctl reload coord; journalctl -o cat")
        assert not any(join.split()[-1] in journal for join in invitations(output))
        assert '"level":"error"' not in journal
        host.logs("info", "config.reload.finished")


def apt(host: Host, words: str) -> None:
    """Run apt-get as a unit, because it may take longer than one script is allowed."""
    host.run(f"systemd-run --unit=apt-get --remain-after-exit -p RuntimeMaxSec=900 apt-get --yes {words}")
    while (state := host.run("sleep 5; systemctl show apt-get --value -p SubState")) == "running":
        pass
    assert state == "exited", host.run("journalctl -u apt-get -o cat")
    host.run("systemctl stop apt-get")


def an_upgrade_restarts_no_node(hosts: list[Host]) -> None:
    host = hosts[0]
    pid = host.unit("MainPID")
    copy = host.run("realpath /usr/lib/coord/current")
    apt(host, "install /next.deb")
    assert "+next" in host.run("coord --version")
    assert host.unit("MainPID") == pid
    assert host.run(f"head -zn1 /proc/{pid}/cmdline | tr -d '\\0'") == f"{copy}/bin/python"
    assert "+next" not in host.run(f"{copy}/bin/python -m coord --version")
    check_data(host)
    assert "+next" not in host.run("coord endpoint status --cluster")
    host.run("systemctl restart coord")
    check_cluster(hosts)
    assert host.run("coord endpoint status --cluster").count("+next") == 1


def a_purge_keeps_data_and_ca(hosts: list[Host]) -> None:
    host = hosts[0]
    host.run("systemctl start coord-backup.timer")
    apt(host, "purge coord")
    assert host.unit("ActiveState") == "inactive"
    assert host.run("systemctl show coord-backup.timer --value -p ActiveState") == "inactive"
    host.run("test ! -e /usr/lib/coord; ls /etc/coord/ca.key /var/lib/coord/store/data.mdb")
    apt(host, "install /coord.deb")
    assert host.unit("ActiveState") == "inactive"
    host.run("systemctl start coord")
    check_cluster(hosts)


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
    _, stop, restore = page["Restore a backup"]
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


def join_all(hosts: Sequence[Host], output: str) -> None:
    for host, join in zip(hosts, invitations(output), strict=True):
        host.run(f"{join} --address {host.address}")


def new_host(machine: Machine) -> Host:
    host = Host(machine, next(SPARE_NUMBERS))
    host.create()
    return host


def check_no_unit_and_no_key(host: Host, *kept_keys: str) -> None:
    assert (host.unit("ActiveState"), host.unit("UnitFileState")) == ("inactive", "disabled")
    assert not host.run("find /etc/systemd/system /etc/coord /var/lib/coord-members -name '*coord*' 2> /dev/null || :")
    keys = host.run("grep -rlI 'PRIVATE KEY' /var/lib/coord /var/lib/coord-backups || :").split()
    assert [key.rpartition("/")[2] for key in keys] == list(kept_keys), keys


def a_host_leaves_and_joins_again(hosts: list[Host]) -> None:
    """After the steps before, its data directory is a mount point."""
    first, second, _ = hosts
    name = first.run(f"sed -n 's/^name = //p' {SETTINGS}").strip('"')
    second.run(f"coord move-leader {name}")
    assert "/var/lib/coord/left/" in first.run("coord leave")
    check_no_unit_and_no_key(first)
    check_cluster(hosts[1:])
    first.run("coord leave")
    join_all([first], second.run("coord invite"))
    check_cluster(hosts)
    first.run("ls /var/lib/coord/left/*/store/data.mdb")


def the_ca_is_replaced(hosts: list[Host]) -> None:
    first, second, _ = hosts
    first.run("""coord user add web --read-prefix web/ --save-profile web.toml
        coord role grant-permission web read greeting; cp /etc/coord/ca.crt old.crt""")
    first.run("coord ca rotate; coord profile refresh web.toml")
    second.run("coord ca rotate --yes")
    for host in hosts:
        host.run("systemctl restart coord")
        check_data(host)
        first.run(f"coord get greeting --profile web.toml --endpoints {host.address}:7379")
        first.run(f"curl -sS --cacert old.crt https://{host.address}:7379/livez 2>&1 | grep 'certificate problem'")
    check_cluster(hosts)


def one_host_and_then_all_get_new_addresses(hosts: list[Host]) -> None:
    hosts[0] = hosts[0].moved()
    assert "the cluster has its new address" in hosts[0].run("coord renumber")
    check_cluster(hosts)
    hosts[:] = first, *others = [host.moved() for host in hosts]
    assert "is waiting for a quorum" in first.run(f"coord renumber --address {first.address}")
    for host in others:
        host.run(f"coord renumber --address {host.address} --member {first.address}")
    first.until(f"coord member list | grep -c -F {' '.join(f'-e {host.address}:7379' for host in hosts)} | grep 3")
    check_cluster(hosts)


def two_hosts_are_lost(hosts: list[Host]) -> None:
    last = hosts[-1]
    for host in hosts[:2]:
        host.kill()
    output = last.run("coord recover --yes")
    hosts[:2] = new_host(last.machine), new_host(last.machine)
    join_all(hosts[:2], output)
    check_cluster(hosts)


def revision_at(host: Host) -> int:
    return int(host.run("coord get greeting -w json | jq .header.revision"))


def all_disks_go_back(hosts: list[Host]) -> None:
    first, *others = hosts
    for host in hosts:
        host.run("systemctl kill -s STOP coord; cp -a /var/lib/coord volume; systemctl kill -s CONT coord")
    first.run("coord --command-timeout=60s del greeting")
    lost_revision = revision_at(first)
    for host in hosts:
        host.run("systemctl stop coord; rm -r /var/lib/coord/*; mv volume/* /var/lib/coord; rm -r volume")
    (rejoin,) = Page("backups.md")["Go back to snapshots of volumes"]
    for host, join in zip(others, invitations(first.run("coord recover --yes")), strict=True):
        host.run(rejoin.replace("coord join TOKEN", join))
    check_cluster(hosts)
    assert revision_at(first) > lost_revision


def all_data_is_lost(hosts: list[Host]) -> None:
    old, *others = hosts
    storage = new_host(old.machine)
    variables = bucket.serve_bucket(storage)
    old.run("""mkdir saved; coord user add app --read-prefix app/ --save-profile saved/app.toml
        coord role grant-permission app read greeting
        find /etc/coord /var/lib/coord-members -regex '.*[/.]ca.\\(crt\\|key\\)' -exec cp {} saved ';'""")
    bucket.start_timer(hosts, variables)
    bucket.check_failure_fails_the_unit(old)
    hosts[0] = new = new_host(old.machine)
    old.machine.run(f"cp -r {old.home}/saved {new.home}")
    old.kill()
    assert "lose its quorum" in others[0].run("sleep 5; ! coord leave")
    for host in others:
        host.run("coord leave --force --delete-data --wait 5s")
        check_no_unit_and_no_key(host)
    join_all(others, new.run(f"{variables} coord init --from {bucket.URL} --ca saved --address {new.address}"))
    check_cluster(hosts)
    new.run(f"coord get greeting --profile saved/app.toml --endpoints {new.address}:7379")
    new_password, *_ = Page("backups.md")["Restore a backup"]
    bucket.start_timer(hosts, variables, new_password)
    assert "Disabled coord-backup.timer" in new.run("coord leave --delete-data")
    bucket.check_timer_is_off(new)
    check_no_unit_and_no_key(new)
    join_all([new], others[0].run("coord invite"))
    check_cluster(hosts)
    storage.kill()


def all_hosts_leave_and_one_founds_a_cluster(hosts: list[Host]) -> None:
    *others, last = hosts
    for host in others:
        host.run("coord leave --delete-data")
        check_no_unit_and_no_key(host)
        check_data(last)
    assert "only copy" in last.run("coord leave")
    check_no_unit_and_no_key(last, "ca.key")
    last.run(f"coord init --address {last.address}")
    assert not last.run("coord get greeting")
    revision = revision_at(last)
    last.run("systemctl stop coord; coord recover --yes")
    wait_until_ready(last)
    assert revision_at(last) > revision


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
SERVICES = (
    dns_and_render_start,
    the_package_uses_the_cas_and_time_zones_of_the_host,
    they_follow_a_new_password,
    they_follow_a_new_ca,
    they_outlast_a_missing_and_a_broken_profile,
)
FROM_LAST_RELEASE = "last_release"
ON_ONE_HOST = {"by_hand": BY_HAND, "services": SERVICES}
"""The steps of each group build on each other."""
BY_INIT = (
    init_and_join_make_a_secure_cluster,
    an_upgrade_restarts_no_node,
    a_purge_keeps_data_and_ca,
    all_hosts_reboot_and_one_has_late_disks,
    the_first_host_is_replaced,
    a_host_leaves_and_joins_again,
    a_backup_is_restored,
    the_ca_is_replaced,
    one_host_and_then_all_get_new_addresses,
    two_hosts_are_lost,
    all_disks_go_back,
    all_data_is_lost,
    all_hosts_leave_and_one_founds_a_cluster,
)


def play(steps: Sequence[Callable[[Any], None]], subject: Host | list[Host] | Path) -> None:
    for step in steps:
        began = time.monotonic()
        print(step.__name__.replace("_", " "), end=": ", flush=True)
        step(subject)
        print(f"ok ({time.monotonic() - began:.0f} s)", flush=True)


def save_journals(machine: Machine) -> None:
    file = image.BUILD / "journals.log"
    file.write_text(machine.run("for one in /hosts/h*; do journalctl --root=$one/root --merge -n 300 || true; done"))
    print(f"FAILED; the journals are in {file}", file=sys.stderr)


def steps_by_init(names: Sequence[str]) -> list[Callable[[Any], None]]:
    """Return the named steps on three hosts, after the first one. They build only on that."""
    named = [step for step in BY_INIT if step.__name__ in names]
    return list(dict.fromkeys([BY_INIT[0], *named])) if named else []


def main() -> None:
    known = [FROM_LAST_RELEASE, *ON_ONE_HOST, *(step.__name__ for step in BY_INIT)]
    names = sys.argv[1:] or known
    if not set(names) <= set(known):
        sys.exit(f"the steps are: {' '.join(known)}")
    print("== building the package", flush=True)
    package = image.build_package()
    if FROM_LAST_RELEASE in names:
        play([last_release.upgrade_and_go_back], package)
    if set(names) != {FROM_LAST_RELEASE}:
        play_in_machine(names, package)
    print("== all passed")


def play_in_machine(names: Sequence[str], package: Path) -> None:
    print(f"== making the image in {image.BUILD}", flush=True)
    image.build(package)
    with booted() as machine:
        print("==", machine.run("systemctl --version").splitlines()[0], flush=True)
        try:
            for number, (name, steps) in enumerate(ON_ONE_HOST.items(), 8):
                if name in names:
                    play(steps, single := Host(machine, number))
                    single.kill()
            play(steps_by_init(names), [Host(machine, number) for number in (1, 2, 3)])
        except AssertionError:
            save_journals(machine)
            raise
    image.remove_disks()


if __name__ == "__main__":
    main()
