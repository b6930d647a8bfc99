"""Runs the node processes of `coord dev` and the proxies between them, and injects the faults that the user picks."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio
from attrs import define, field

import coord
from coord.cli.commands.monitoring.explain.report import paragraph
from coord.cli.commands.nodes.dev.board import Action, Board, Condition, KeyCommand, NodeState
from coord.cli.commands.nodes.dev.explanations import INTERVAL_S, Explanations
from coord.cli.commands.nodes.dev.fault_proxy import HEALTHY, HOST, LinkFault, Relay
from coord.cli.commands.nodes.dev.log_format import COLORS, colorize, format_event, is_shown
from coord.client.responses import StatusResponse
from coord.errors import CoordError
from coord.protocol.entries import initial_member_id
from coord.text.printable import printable

if TYPE_CHECKING:
    from coord.hosts.certs.files import LocalFiles

TOKEN: Final = "coord-dev"
PORT_STEP: Final = 10_000
STOP_TIMEOUT_S: Final = 12.0
"""How long to wait for the nodes to stop. It is above a node's own limit of 8 s for a graceful shutdown."""
_STATUS_INTERVAL_S: Final = 0.25
"""How often each node's status is polled. This is short enough to show a new leader about as soon as it is elected."""
_STATUS_TIMEOUT_S: Final = 1.0
"""The timeout of a status poll. It is short because the nodes are local, and a paused node should be noticed soon."""
HOLD_S: Final = 30.0
"""How long the log lines of the start are held back at most. After that, they help to see why the start is slow."""
_HELD_LINES_MAX: Final = 10_000
_LINE_BYTES_MAX: Final = 1024 * 1024
_BOLD: Final = "1"
_SILENT: Final = LinkFault(is_silent=True)


@define(eq=False)
class DevNode:
    """One node of `coord dev`: its ports, its data directory, and its process once started."""

    name: str
    client_port: int
    directory: Path
    files: LocalFiles | None = None
    """The node's TLS files, or None if clients connect without TLS."""
    process: trio.Process | None = None
    is_end_expected: bool = False

    @property
    def url(self) -> str:
        """The node's client URL, which health checks use too."""
        return f"{'https' if self.files else 'http'}://{self.endpoint}"

    @property
    def tls(self) -> coord.Tls | None:
        """The TLS settings for a client of this node, or None without TLS."""
        return coord.Tls(ca_file=str(self.files.ca)) if self.files else None

    @property
    def relay_port(self) -> int:
        """The port of the fault-injecting proxy in front of this node. Other members connect to this port."""
        return self.client_port + 1

    @property
    def peer_port(self) -> int:
        """The port on which the node itself listens for peer traffic, which its proxy forwards."""
        return self.client_port + 2

    @property
    def peer_url(self) -> str:
        """The peer URL that the node advertises, which points at its proxy."""
        return f"http://{HOST}:{self.relay_port}"

    @property
    def endpoint(self) -> str:
        """The `host:port` at which clients reach this node."""
        return f"{HOST}:{self.client_port}"

    def command(self, initial_cluster: str, extra_flags: Sequence[str]) -> list[str]:
        """Return the command line that starts this node.

        Peer traffic does not use TLS, because the proxies must read it to find out which member is connecting.
        """
        tls = [f"--cert-file={self.files.certificate}", f"--key-file={self.files.key}"] if self.files else []
        return [
            sys.executable, "-m", "coord", "serve", f"--name={self.name}", f"--data-dir={self.directory}",
            f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}", *tls,
            f"--listen-peer-urls=http://{HOST}:{self.peer_port}", f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={initial_cluster}", f"--initial-cluster-token={TOKEN}", "--log-format=json",
            *extra_flags,
        ]  # fmt: skip


def nodes_of(count: int, port: int, directory: Path, files: LocalFiles | None = None) -> list[DevNode]:
    """Return `count` nodes named n1, n2, ..., whose client ports start at `port` and are 10 000 apart.

    `files` enables TLS for clients.
    """
    names = [f"n{number + 1}" for number in range(count)]
    return [DevNode(name, port + place * PORT_STEP, directory / name, files) for place, name in enumerate(names)]


def board_of(nodes: Sequence[DevNode]) -> Board:
    """Return the screen state for these nodes, with member ids derived from their flags just as the nodes do it."""
    states = [
        NodeState(node.name, initial_member_id(TOKEN, node.name, [node.peer_url]), is_starting=True) for node in nodes
    ]
    return Board(states, is_starting=True)


@define(eq=False)
class DevCluster:
    """Runs the nodes of `coord dev`.

    `write_line` gets each output line, and `on_change` is called to redraw the status.
    """

    nodes: Sequence[DevNode]
    board: Board
    write_line: Callable[[str], None]
    on_change: Callable[[], None]
    is_colored: bool
    extra_flags: Sequence[str] = ()
    is_holding: bool = False
    """True while log lines other than errors are held back, so that the votes and links of the start do not bury the
    greeting. They are dropped once the cluster is ready."""
    is_ready: trio.Event = field(factory=trio.Event)
    """Set once all nodes answer, follow the same leader, have a revision and report no errors (`Board.is_stable`)."""
    relays: Mapping[str, Relay] = field(init=False)
    _explanations: Explanations = field(factory=Explanations)
    _held: deque[str] = field(factory=lambda: deque(maxlen=_HELD_LINES_MAX), init=False)

    def __attrs_post_init__(self) -> None:
        names = {node.peer_url: node.name for node in self.nodes}
        self.relays = {node.name: Relay(node.relay_port, node.peer_port, names) for node in self.nodes}

    async def run(self, nursery: trio.Nursery) -> None:
        """Start relays and nodes in `nursery`."""
        for relay in self.relays.values():
            nursery.start_soon(relay.run)
        nursery.start_soon(self._explain)
        nursery.start_soon(self._show_held_later)
        for node in self.nodes:
            nursery.start_soon(self._poll, node)
            await nursery.start(self._run_node, node)

    def show_held(self) -> None:
        """Print the log lines that were held back, and hold back no more."""
        self.is_holding = False
        while self._held:
            self.write_line(self._held.popleft())

    async def _show_held_later(self) -> None:
        await trio.sleep(HOLD_S)
        self.show_held()

    async def do(self, command: KeyCommand, nursery: trio.Nursery) -> None:
        """Apply the command from a key press to its node: start, kill, pause, resume, cut off or heal it."""
        node = next(node for node in self.nodes if node.name == command.node)
        state = self._state(node)
        self.write_line(f"── {command.action} {node.name}")
        self._explanations.follow(time.time())
        match command.action:
            case Action.START:
                await nursery.start(self._run_node, node)
            case Action.CUT | Action.HEAL:
                self._set_links(node.name, _SILENT if command.action is Action.CUT else HEALTHY)
                state.is_cut = command.action is Action.CUT
            case Action.KILL:
                node.is_end_expected = True
                self._send(node, signal.SIGKILL)
            case Action.PAUSE:
                self._send(node, signal.SIGSTOP)
                state.condition = Condition.PAUSED
            case Action.RESUME:
                self._send(node, signal.SIGCONT)
                state.condition = Condition.RUNNING
        self.on_change()

    async def stop(self) -> None:
        """Shut all nodes down gracefully, and wait at most `STOP_TIMEOUT_S`."""
        self._explanations = Explanations()
        for name in self.relays:
            self._set_links(name, HEALTHY)
        for node in self.nodes:
            node.is_end_expected = True
            self._send(node, signal.SIGCONT)
            self._send(node, signal.SIGTERM)
        with trio.move_on_after(STOP_TIMEOUT_S):
            for node in self.nodes:
                if node.process is not None:
                    await node.process.wait()

    def kill_all(self) -> None:
        """Kill all nodes that still run."""
        for node in self.nodes:
            node.is_end_expected = True
            self._send(node, signal.SIGKILL)

    def _send(self, node: DevNode, number: signal.Signals) -> None:
        if node.process is not None and node.process.returncode is None:
            node.process.send_signal(number)

    def _set_links(self, name: str, fault: LinkFault) -> None:
        """Apply `fault` to all links of a node, in both directions, except links to other nodes that are cut off."""
        for other in self.board.nodes:
            if other.name != name and not other.is_cut:
                self.relays[name].set_fault(other.name, fault)
                self.relays[other.name].set_fault(name, fault)

    def _state(self, node: DevNode) -> NodeState:
        return next(state for state in self.board.nodes if state.name == node.name)

    async def _run_node(self, node: DevNode, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run a node's process until it ends."""
        initial = ",".join(f"{each.name}={each.peer_url}" for each in self.nodes)
        # The nodes get their own process group, so that Ctrl-C reaches only `coord dev`, which then shuts them down.
        # `COORD_*` variables are removed, so that the nodes are configured only by their flags.
        environ = {name: value for name, value in os.environ.items() if not name.startswith("COORD_")}
        node.process = await trio.lowlevel.open_process(
            node.command(initial, self.extra_flags),
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=environ,
            process_group=0,
        )
        node.is_end_expected = False
        state = self._state(node)
        state.condition = Condition.RUNNING
        state.is_starting = True
        self.on_change()
        task_status.started()
        assert node.process.stderr is not None
        await self._read_log(node, node.process.stderr)
        status = await node.process.wait()
        state.condition = Condition.DEAD
        self.board.update(node.name)
        self.show_held()
        if not node.is_end_expected:
            self.write_line(f"── {node.name} exited with status {status}")
        self.on_change()

    async def _read_log(self, node: DevNode, stream: trio.abc.ReceiveStream) -> None:
        rest = b""
        async for data in stream:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                self._show_log_line(node, line.decode("utf-8", "replace"))
            rest = rest[:_LINE_BYTES_MAX]

    def _show_log_line(self, node: DevNode, line: str) -> None:
        color = COLORS[self.nodes.index(node) % len(COLORS)]
        try:
            record: dict[str, Any] = json.loads(line)
        except ValueError:
            # A line that is not JSON comes from Python itself, for example a traceback.
            self.write_line(f"{node.name}  {printable(line)}")
            return
        self._explanations.explainer.feed(record)
        if is_shown(record, self.board.shows_all):
            text = format_event(record, color, self.board.names, self.is_colored)
            if self.is_holding and record["level"] != "error":
                self._held.append(text)
            else:
                self.write_line(text)

    async def _explain(self) -> None:
        """Periodically print what `coord explain` says about the injected faults.

        Times are in UTC, like the log lines.
        """
        while True:
            await trio.sleep(INTERVAL_S)
            for incident in self._explanations.news(time.time()):
                text = colorize(paragraph(incident, zone=UTC)[0], _BOLD, self.is_colored)
                self.write_line(f"── coord explain: {text}")

    async def _poll(self, node: DevNode) -> None:
        """Poll a node's status forever."""
        while True:
            try:
                async with coord.connect(
                    node.endpoint, timeout=_STATUS_TIMEOUT_S, name="coord dev", tls=node.tls, profile=""
                ) as client:
                    while True:
                        self._update(node, await client.status())
                        await trio.sleep(_STATUS_INTERVAL_S)
            except CoordError:
                self.board.update(node.name)
                self.on_change()
            await trio.sleep(_STATUS_INTERVAL_S)

    def _update(self, node: DevNode, status: StatusResponse) -> None:
        self.board.update(
            node.name,
            term=status.raft_term,
            leader_id=status.leader_id,
            revision=status.header.revision,
            errors=status.errors,
        )
        if self.board.is_stable:
            self.is_holding = False
            self._held.clear()
            self.is_ready.set()
        self.on_change()
