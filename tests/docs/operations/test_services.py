"""The page about nginx and DNS, with the real nginx and dig, and the units that it names."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from shutil import which

import pytest

from bench.launcher import free_port, until
from coord.cli.commands.services.dns.command import dns
from coord.cli.commands.services.render.command import render
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS
from tests.cli import runners

ROOT = Path(__file__).parents[3]
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"
WAIT_S = 60


def status_of(port):
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:
            connection.request("GET", "/")
            with connection.getresponse() as response:
                return response.status
    except OSError:
        return 0


def blocks_in(tmp_path):
    """Write the page's template, and return its ports and commands."""
    assert all(which(name, path=PATH) for name in ("nginx", "dig")), "apt-get install nginx bind9-dnsutils"
    ports = {port: free_port() for port in ("8001", "8080", "8600")}
    page = re.sub("|".join(ports), lambda found: str(ports[found[0]]), (ROOT / "docs/services.md").read_text())
    register, template, steps, serve_dns, dig, *_ = re.findall(r"```(?:sh|jinja)\n(.*?)\n```", page, re.DOTALL)
    once, nginx, follow = steps.splitlines()
    # Only root may write where Debian's nginx keeps these.
    own = "".join(f"{kind}_temp_path temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (tmp_path / "nginx.conf.j2").write_text(template.replace("http {", "http {" + own))
    return ports, register, once, nginx, follow, serve_dns, dig


@pytest.mark.nightly
def test_nginx_and_dig_follow_the_service_of_a_team(team, shell, tmp_path):
    ports, register, once, nginx, follow, serve_dns, dig = blocks_in(tmp_path)
    assert not shell.run(f"export COORD_PROFILE={team['COORD_PROFILE']} PATH=$PATH:/usr/sbin; {once} 2>/dev/null")
    try:
        for line in (f"{nginx} -g 'daemon off;'", follow, serve_dns, register):
            shell.run(f"{line} >>log 2>&1 &")
        until(lambda: status_of(ports["8080"]) == 200, WAIT_S, each_s=0.2)
        until(lambda: shell.run(dig) == f"1 1 {ports['8001']} 7f000001.addr.coord.\n", WAIT_S, each_s=0.2)
    finally:
        shell.run("kill $(jobs -p); wait")


@pytest.mark.slow
def test_nginx_and_dig_follow_a_service_through_an_outage(tmp_path):
    ports, register, once, nginx, follow, serve_dns, dig = blocks_in(tmp_path)
    node = runners.node(tmp_path / "node")
    log = tmp_path / "log"
    options = {"cwd": tmp_path, "env": runners.clean_environ(PATH=PATH, COORD_ENDPOINTS=node.endpoint)}

    def run(line):
        return subprocess.run(shlex.split(line), stdout=subprocess.PIPE, text=True, check=False, **options).stdout

    def start(line):
        with log.open("a") as file:
            process = stack.enter_context(subprocess.Popen(shlex.split(line), stderr=file, **options))
        stack.callback(process.terminate)
        return process

    def wait(is_so):
        until(is_so, WAIT_S, each_s=0.2)

    with ExitStack() as stack:
        stack.callback(lambda: print(log.read_text()))
        stack.callback(node.cleanup)
        daemons = [
            start(f"{serve_dns} --command-timeout=1s"),
            start("coord render nginx.conf.j2 early.conf --command-timeout=1s"),
        ]
        wait(lambda: "SERVFAIL" in run(dig.replace("+short", "")))
        wait(lambda: log.read_text().count("Warning") >= 2)
        assert not (tmp_path / "early.conf").exists()
        node.start()
        wait((tmp_path / "early.conf").exists)

        run(once)
        start(f"{nginx} -g 'daemon off;'")
        wait(lambda: status_of(ports["8080"]) == 502)
        daemons.append(start(follow))
        server = start(register)
        wait(lambda: status_of(ports["8080"]) == 200)
        record = f"1 1 {ports['8001']} 7f000001.addr.coord.\n"
        wait(lambda: run(dig) == record)
        listed = json.loads(runners.run_here(["services", "-w", "json"], options["env"])[1])
        assert [(one["name"], one["count"]) for one in listed["services"]] == [("web", 1)]

        with (tmp_path / "nginx.conf.j2").open("a") as file:
            file.write("\n# edited\n")
        for daemon in (daemons[0], daemons[2]):
            daemon.send_signal(signal.SIGHUP)
        wait(lambda: "# edited" in (tmp_path / "nginx.conf").read_text())

        log.write_text("")
        node.kill()
        wait(lambda: log.read_text().count("Warning") >= len(daemons))
        assert run(dig) == run(f"{dig} +tcp") == record
        assert status_of(ports["8080"]) == 200

        node.start()
        server.terminate()
        assert server.wait(WAIT_S) == 128 + signal.SIGTERM
        wait(lambda: "NXDOMAIN" in run(dig.replace("+short", "")))
        wait(lambda: "down" in (tmp_path / "nginx.conf").read_text())
        for daemon in daemons:
            daemon.terminate()
            assert daemon.wait(WAIT_S) == 0


def test_the_units_of_dns_agree_on_the_profile_and_its_copy():
    service, path, reload = (
        dict(re.findall(r"^(\w+)=(.*)", (ROOT / "configs" / name).read_text(), re.MULTILINE))
        for name in ("coord-dns.service", "coord-dns.path", "coord-dns-reload.service")
    )
    assert (service["Requires"], path["Unit"]) == ("coord-dns.path", "coord-dns-reload.service")
    assert service["StandardInput"] == f"file:{path['PathChanged']}"
    assert service["ExecReload"] == service["ExecStartPre"]
    copy = re.search(r"--profile (\S+)", service["ExecStart"])[1]
    assert f"cmp -s {path['PathChanged']} {copy};" in reload["ExecStart"]


@pytest.mark.parametrize("command", [dns, render])
def test_a_unit_has_valid_flags(command):
    unit = (ROOT / f"configs/coord-{command.name}.service").read_text().replace("\\\n", "")
    _, name, *words = shlex.split(re.findall("^ExecStart=(.*)", unit, re.MULTILINE)[0])
    assert name == command.name
    assert "profile" in parse(words, (*command.flags, *GLOBAL_FLAGS)).given
