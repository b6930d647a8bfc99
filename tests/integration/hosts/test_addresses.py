"""Hosts with names and behind NAT, as real processes. Each test has a network and an /etc/hosts of its own."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.releases import Release

pytestmark = pytest.mark.nightly
PRELUDE = f"""
set -e
ip link set lo up
coord() {{ {sys.executable} -m coord "$@"; }}
on() {{ rm -f $1.log; {sys.executable} -m coord "${{@:2}}" --dir $1 > $1.out 2> $1.log < /dev/null & echo $! > $1.pid; }}
says() {{ until grep -qs "$2" $1.log; do kill -0 $(cat $1.pid) || {{ tail $1.log; exit 1; }}; sleep 0.1; done; }}
token() {{ until [ "$(grep -sc join n1.out)" = 2 ]; do kill -0 $(cat n1.pid); sleep 0.1; done; sed -n "$1s/.* //p" n1.out; }}
export COORD_PROFILE=n1/client.toml COORD_COMMAND_TIMEOUT=30s COORD_DIAL_TIMEOUT=30s
"""  # noqa: E501


def run(script: str, directory: Path) -> str:
    """Run a script. All its processes end with it, because it has its own process ids too."""
    alone = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
    done = subprocess.run(
        [*alone, "bash", "-c", PRELUDE + script],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_hosts_with_names_get_new_ip_addresses_without_a_command(tmp_path: Path) -> None:
    script = """
    touch hosts; mount --bind hosts /etc/hosts
    number() { for n in 1 2; do ip address add 10.0.$1.$n/32 dev lo; echo 10.0.$1.$n h$n.test; done > hosts; }
    leave() { for n in 1 2; do ip address del 10.0.$1.$n/32 dev lo; done; }
    number 0
    on n1 init --address h1.test --port 7100
    on n2 join $(token 1) --address h2.test --port 7200; says n2 "as one of"
    leave 0; number 1
    coord put running yes
    kill -9 $(cat *.pid); wait
    leave 1; number 2
    on n1 init; on n2 join
    coord --profile n2/client.toml get running
    """
    assert run(script, tmp_path) == "OK\nrunning\nyes\n"


def test_a_host_behind_nat_is_set_up_and_a_typo_is_corrected(tmp_path: Path) -> None:
    script = """
    ip address add 10.0.0.1/32 dev lo
    on n1 init --address 203.0.113.9; token 1 > /dev/null
    grep -q typo n1.log
    on n1 renumber --address 203.0.113.1; says n1 "has its new address"
    # Until now, the host could not reach its own outside address.
    invited=$(coord invite 2> /dev/null | cut -d " " -f 3)
    ip address add 203.0.113.1/32 dev lo
    coord join $invited --address 203.0.113.7 --port 7200 --dir typo 2>&1 | grep -o "cannot reach 203.0.113.7:7201"
    on n2 join $invited --address 10.0.0.1 --port 7200; says n2 "as one of"
    coord member list | cut -d , -f 4 | sort
    """
    listed = " https://10.0.0.1:7201\n https://203.0.113.1:7380\n"
    assert run(script, tmp_path) == f"cannot reach 203.0.113.7:7201\n{listed}"


def test_a_copy_of_a_running_host_is_refused(tmp_path: Path) -> None:
    script = """
    on n1 init --address 127.0.0.1; token 1 > /dev/null
    cp -r n1 copy; sed -i s,/n1/,/copy/, copy/*.toml
    coord renumber --address 127.0.0.2 --dir copy 2>&1 | grep Error
    """
    assert "this host is a clone of the member n1, which is still running at 127.0.0.1" in run(script, tmp_path)


def test_the_first_host_waits_for_the_others_and_finishes_after_a_crash(tmp_path: Path) -> None:
    script = """
    on n1 init --address 127.0.0.1
    on n2 join $(token 1) --address 127.0.0.2; says n2 "as one of"
    kill -9 $(cat *.pid); wait
    on n2 renumber --address 127.0.1.2 --member 127.0.1.1; says n2 "renumber --member 127.0.1.2:7380"
    kill -9 $(cat n2.pid); wait
    on n2 join
    on n1 renumber --address 127.0.1.1; says n1 "has its new address"
    until coord member list | grep -q 127.0.1.2:7380; do sleep 0.1; done
    """
    run(script, tmp_path)


def test_without_registered_keys_a_host_moves_with_a_quorum_and_else_says_why_not(
    tmp_path: Path, lowering: Release
) -> None:
    """Release 1.0 lowers the cluster version to one without registered keys."""
    script = f"""
    export {lowering.wrapper[1]}
    on n1 init --address 127.0.0.1
    for n in 2 3; do on n$n join $(token $((n - 1))) --address 127.0.0.$n; says n$n "as one of"; done
    coord upgrade lower --to 0.4 > /dev/null
    unset PYTHONPATH
    on n3 renumber --address 127.0.1.3; says n3 "has its new address"
    kill -9 $(cat n3.pid)
    coord renumber --address 127.0.1.2 --dir n2 --wait 10s 2>&1 | grep ^Error
    """
    assert "is not registered with the cluster, so changing its address needs a quorum" in run(script, tmp_path)
