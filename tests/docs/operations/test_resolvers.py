"""`coord dns` behind the real dnsmasq, unbound and HAProxy, with the configurations of the manual.

All listen on loopback, and none has an upstream server.
"""

from __future__ import annotations

import itertools
import json
import re
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from http.server import HTTPServer, SimpleHTTPRequestHandler
from shutil import which

import pytest
from dns import exception, message, query, rcode

import coord
from bench.launcher import free_port, until
from tests.cli import runners
from tests.docs.operations.test_services import PATH, ROOT, WAIT_S, status_of

pytestmark = [pytest.mark.dns, pytest.mark.slow, pytest.mark.limit(600)]

COORD = """
import socket, sys
from coord.cli.main import main

def getaddrinfo(host, port, family=0, type=0, proto=0, flags=0, real=socket.getaddrinfo):
    if host == b"silent.example" and not flags & socket.AI_NUMERICHOST:
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")
    if host == b"db.example" and not flags & socket.AI_NUMERICHOST:
        host = "127.0.0.1"
    return real(host, port, family, type, proto, flags | socket.AI_NUMERICHOST)

socket.getaddrinfo = getaddrinfo
sys.exit(main(sys.argv[1:]))
"""
"""The command, with two host names in place of the system's resolver."""
UNBOUND = """
server:
    interface: 127.0.0.1@{port}
    outgoing-interface: 127.0.0.1
    do-ip6: no
    username: ""
    chroot: ""
    directory: "."
    pidfile: ""
    use-syslog: no
    private-address: 10.0.0.0/8
    qname-minimisation-strict: {is_strict}
forward-zone:
    name: "."
    forward-addr: 127.0.0.1@{coord_port}
"""
"""`coord dns` refuses what is forwarded, so unbound asks no root server."""


class Scene:
    """A node, `coord dns`, and the programs that a test starts."""

    def __init__(self, directory, stack):
        self.directory = directory
        self.stack = stack
        self.ports = {"8600": free_port(), "8080": free_port()}
        self.node = stack.enter_context(runners.node(directory / "node"))
        self.client = stack.enter_context(coord.connect_sync(self.node.endpoint, timeout=WAIT_S))
        self.leases = itertools.count(1)

    def register(self, name, address):
        lease = self.client.lease_grant(600, lease=next(self.leases)).id
        self.client.put(f"{name}/instance/{lease:x}", json.dumps({"address": address}).encode(), lease=lease)
        return lease

    def start(self, program, *words):
        path = which(program, path=PATH)
        assert path, f"needs {program}: 'make release-check STAGES=dns' installs it"
        process = subprocess.Popen([path, *words], cwd=self.directory, env=runners.clean_environ())
        self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def start_dns(self, *flags):
        listen = f"--listen=127.0.0.1:{self.ports['8600']}"
        self.start(sys.executable, "-c", COORD, "dns", listen, f"--endpoints={self.node.endpoint}", *flags)
        wait(lambda: ask(self.ports["8600"], "none.service.coord") == "NXDOMAIN")

    def configure(self, heading, more=""):
        """Write the configuration that the manual has under a heading, and return the name of the file."""
        page = (ROOT / "docs/services.md").read_text().partition(f"\n### {heading}\n")[2]
        text = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)[0]
        (self.directory / "conf").write_text(re.sub("8600|8080", lambda port: str(self.ports[port[0]]), text) + more)
        return "conf"

    def start_resolver(self, kind):
        port = free_port()
        if kind == "dnsmasq":
            alone = "--no-resolv", "--no-hosts", "--bind-interfaces", "--listen-address=127.0.0.1", f"--port={port}"
            self.start(kind, "--no-daemon", "--stop-dns-rebind", *alone, f"--conf-file={self.configure(kind)}")
        else:
            is_strict = "yes" if "strict" in kind else "no"
            more = UNBOUND.format(port=port, coord_port=self.ports["8600"], is_strict=is_strict)
            self.start("unbound", "-d", "-c", self.configure("unbound", more))
        wait(lambda: ask(port, "coord", "NS") == ["ns.coord."])
        return port

    def start_haproxy(self):
        self.ports["stats"] = free_port()
        more = f"global\n    maxconn 100\n    stats socket ipv4@127.0.0.1:{self.ports['stats']}\n"
        self.start("haproxy", "-db", "-f", self.configure("HAProxy", more))
        wait(lambda: self.stats("show info"))

    def stats(self, command):
        with suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.ports["stats"]), WAIT_S) as link:
            link.sendall(f"{command}\n".encode())
            with link.makefile() as file:
                return file.read()

    def servers(self):
        """Return the address of each server that HAProxy uses, by its name."""
        rows = [line.split() for line in self.stats("show servers state").splitlines() if " web " in line]
        return {row[3]: f"{row[4]}:{row[18]}" for row in rows if row[5] == "2" and row[4] != "-"}

    def answer_count(self):
        return int(re.findall(r"sent: +(\d+)", self.stats("show resolvers"))[0])


@pytest.fixture
def scene(tmp_path):
    with ExitStack() as stack:
        yield Scene(tmp_path, stack)


def wait(is_so):
    return until(is_so, WAIT_S, each_s=0.1)


def ask(port, name, kind="A"):
    """Ask as the C library does: by UDP without EDNS, and by TCP if the answer is cut."""
    with suppress(OSError, exception.Timeout):
        response, _ = query.udp_with_fallback(message.make_query(name, kind), "127.0.0.1", 5, port)
        return sorted(str(one) for records in response.answer for one in records) or rcode.to_text(response.rcode())


@pytest.mark.parametrize("kind", ["dnsmasq", "unbound", "strict unbound"])
def test_a_resolver_passes_on_addresses_and_servers(scene, kind):
    lease = scene.register("db", "db.example:5432")
    scene.register("api.v2", "10.0.0.2:80")
    many = sorted(f"10.0.1.{number}" for number in range(100))
    for ip in many:
        scene.register("web", f"{ip}:80")
    scene.start_dns()
    port = scene.start_resolver(kind)
    wait(lambda: ask(scene.ports["8600"], "db.service.coord") == ["127.0.0.1"])
    for name in ("_pg._tcp.db", "_db._tcp", "db"):
        assert ask(port, f"{name}.service.coord", "SRV") == ["1 1 5432 db.example."]
    assert ask(port, "db.service.coord") == ["127.0.0.1"]
    assert ask(port, "db.service.coord", "AAAA") == "NOERROR"
    assert ask(port, "api.v2.service.coord") == ask(port, "0a000002.addr.coord") == ["10.0.0.2"]
    assert ask(port, "v2.service.coord") == "NOERROR"
    assert ask(port, "ns.coord") == ["127.0.0.1"]
    assert ask(port, "web.service.coord") == many
    assert len(ask(port, "web.service.coord", "SRV")) == len(many)
    scene.client.lease_revoke(lease)
    wait(lambda: ask(port, "db.service.coord") == "NXDOMAIN")


@pytest.mark.parametrize("kind", ["dnsmasq", "unbound", "strict unbound"])
def test_a_host_that_cannot_be_resolved_hides_no_srv_record(scene, kind):
    scene.register("db", "silent.example:5432")
    scene.start_dns()
    port = scene.start_resolver(kind)
    for name in ("_pg._tcp.db", "_db._tcp", "db"):
        assert ask(port, f"{name}.service.coord", "SRV") == ["1 1 5432 silent.example."]


@pytest.mark.parametrize("kind", ["dnsmasq", "unbound"])
def test_a_resolver_keeps_an_answer_for_the_ttl(scene, kind):
    lease = scene.register("web", "10.0.0.1:80")
    scene.start_dns("--ttl=10m")
    port = scene.start_resolver(kind)
    assert ask(port, "web.service.coord") == ["10.0.0.1"]
    scene.client.lease_revoke(lease)
    wait(lambda: ask(scene.ports["8600"], "web.service.coord") == "NXDOMAIN")
    assert ask(port, "web.service.coord") == ["10.0.0.1"]


def test_haproxy_reaches_an_instance_by_its_host_name_and_drops_it_at_its_end(scene, monkeypatch):
    monkeypatch.chdir(scene.directory)
    monkeypatch.setattr(socket, "getfqdn", str)  # the server would look up its own name
    server = scene.stack.enter_context(HTTPServer(("127.0.0.1", 0), SimpleHTTPRequestHandler))
    threading.Thread(target=server.serve_forever).start()
    scene.stack.callback(server.shutdown)
    scene.start_dns()
    scene.start_haproxy()
    assert status_of(scene.ports["8080"]) == 503
    lease = scene.register("web", f"db.example:{server.server_port}")
    wait(lambda: status_of(scene.ports["8080"]) == 200)
    scene.client.lease_revoke(lease)
    wait(lambda: status_of(scene.ports["8080"]) == 503)


def test_haproxy_has_all_instances_of_one_host_if_their_addresses_do_not_fit(scene):
    for port in range(1, 13):
        scene.register("web", f"127.0.0.1:{port}")
    scene.start_dns("--max-udp-size=540")
    scene.start_haproxy()
    wait(lambda: len(scene.servers()) == 12)


@pytest.mark.parametrize(("flags", "count"), [([], 100), (["--max-udp-size=1232"], 30)], ids=["whole", "cut"])
def test_haproxy_keeps_the_same_servers_while_nothing_changes(scene, flags, count):
    addresses = {f"127.0.1.{number + 1}:80" for number in range(100)}
    for address in addresses:
        scene.register("web", address)
    scene.start_dns(*flags)
    scene.start_haproxy()
    wait(lambda: len(scene.servers()) == count)
    first = scene.servers()
    assert len(set(first.values()) & addresses) == count
    # HAProxy asks for the SRV records each second, and perhaps for the address of each server.
    end = scene.answer_count() + (5 * count if flags else 5)

    def has_asked_often():
        assert scene.servers() == first
        return scene.answer_count() >= end

    wait(has_asked_often)
