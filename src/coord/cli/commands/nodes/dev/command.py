"""`coord dev`: runs a local cluster in one terminal, where key presses kill, pause, isolate and restart its nodes."""

from __future__ import annotations

import signal
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from coord.cli.command import Command
from coord.cli.commands.nodes.dev.board import HELP, Action, Board
from coord.cli.commands.nodes.dev.cluster import DevCluster, DevNode, board_of, nodes_of
from coord.cli.commands.nodes.dev.dev_screen import Screen
from coord.cli.commands.nodes.dev.fault_proxy import HOST
from coord.cli.flags import Flag, Parsed, int_value, text_value
from coord.cli.global_flags import Settings
from coord.command_base.errors import CommandError, bad_arguments
from coord.system.deferred_imports import catch_up
from coord.text.shell import for_shell

if TYPE_CHECKING:
    from coord.hosts.certs.files import LocalFiles

NODES_MAX: Final = 5
_GREETING: Final = """
{count} nodes serve, with data in {directory}. Paste into another terminal, in this directory:

  export COORD_ENDPOINTS={endpoints}{trust}
  {coord} put greeting hello
  {coord} get greeting
  {coord} watch --prefix '' &
  {coord} endpoint status -w table

See the cluster in a browser: {first}/ui
Health and metrics: {first}/readyz and /metrics
{keys}"""
_NO_KEYS: Final = "SIGTERM or Ctrl-C shuts all of them down."


def _dev(line: Parsed, settings: Settings) -> None:
    if line.words and line.after_dashes != len(line.words):
        raise bad_arguments(
            f"unexpected argument {line.words[0]}: coord dev accepts only flags, and flags for coord serve after --"
        )
    count = line.number("nodes")
    port = line.number("port")
    if not 1 <= count <= NODES_MAX:
        raise bad_arguments(f"--nodes must be between 1 and {NODES_MAX}, but is {count}")
    directory = Path(line.text("data-dir"))
    _check_ports(nodes_of(count, port, directory))
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise CommandError(f"cannot make the directory {directory}: {error.strerror}") from None
    nodes = nodes_of(count, port, directory, _certificates(directory) if line.on("tls") else None)
    board = board_of(nodes)
    screen = Screen(board.status_line)
    with screen.cbreak_mode():
        trio.run(_run, nodes, board, screen, line.words)


def _certificates(directory: Path) -> LocalFiles:
    from coord.hosts.certs.files import local_files  # imported lazily: it needs `cryptography`

    return local_files(directory / "certificates")


def _check_ports(nodes: Sequence[DevNode]) -> None:
    for node in nodes:
        for port in (node.client_port, node.relay_port, node.peer_port):
            if not 0 < port < 2**16:
                raise bad_arguments(
                    f"port {port} is out of range (1 to 65535): choose a --port that leaves room for the ports of all "
                    "nodes"
                )
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind((HOST, port))
                except OSError as error:
                    raise CommandError(
                        f"cannot listen on {HOST}:{port}: {error.strerror}",
                        hint="Check whether 'coord dev' is already running in another terminal, or choose other "
                        "ports with --port.",
                    ) from None


async def _run(nodes: Sequence[DevNode], board: Board, screen: Screen, extra_flags: Sequence[str]) -> None:
    # Whoever passes flags to the nodes wants to see their effect, for example a warning about one of them.
    is_holding = screen.is_terminal and not extra_flags

    def on_change() -> None:
        screen.refresh()
        if not cluster.is_ready.is_set() and any(node.process and node.process.returncode == 1 for node in nodes):
            # If the node lacked a library, this import fails too, and ends the command with the advice what to install.
            # Catch up first, because a deferred import would not reach that library.
            catch_up()
            import_module("coord.server.main")

    cluster = DevCluster(nodes, board, screen.write_line, on_change, screen.is_colored, extra_flags, is_holding)
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
        try:
            async with trio.open_nursery() as nursery:
                quitting = trio.Event()
                hurry = trio.CancelScope()
                nursery.start_soon(_greet, nodes, cluster, screen)
                nursery.start_soon(_handle_keys, cluster, screen, nursery, quitting)
                nursery.start_soon(_handle_signals, signals, quitting, hurry)
                await cluster.run(nursery)
                await quitting.wait()
                cluster.show_held()
                screen.write_line("── shutting all nodes down; press Ctrl-C to kill them at once")
                with hurry:
                    await cluster.stop()
                nursery.cancel_scope.cancel()
        finally:
            cluster.kill_all()


async def _greet(nodes: Sequence[DevNode], cluster: DevCluster, screen: Screen) -> None:
    """Once the cluster is ready, print its endpoints and some example commands to try."""
    await cluster.is_ready.wait()
    screen.write_line(
        _GREETING.format(
            count=len(nodes),
            directory=nodes[0].directory.parent,
            endpoints=",".join(node.endpoint for node in nodes),
            coord=_own_command(),
            first=nodes[0].url,
            trust=f" COORD_CACERT={for_shell(files.ca)}" if (files := nodes[0].files) else "",
            keys=HELP if screen.is_terminal else _NO_KEYS,
        )
    )


def _own_command() -> str:
    """Return the shell command by which the user started coord, such as `python -m coord`, for use in examples."""
    path = Path(sys.argv[0])
    if path.name == "__main__.py":
        return f"{for_shell(Path(sys.executable).name)} -m coord"
    return for_shell(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


async def _handle_keys(cluster: DevCluster, screen: Screen, nursery: trio.Nursery, quitting: trio.Event) -> None:
    async for key in screen.keys():
        cluster.show_held()
        for command in cluster.board.press(key):
            if command.action is Action.QUIT:
                quitting.set()
            else:
                await cluster.do(command, nursery)
        if cluster.board.notice:
            screen.write_line(cluster.board.notice)
        screen.refresh()
    # The stream of keys ends when the terminal, or the reader of the output, has closed. Shut the cluster down.
    quitting.set()


async def _handle_signals(signals: AsyncIterator[int], quitting: trio.Event, hurry: trio.CancelScope) -> None:
    """Shut down gracefully at the first signal, and at once at the second."""
    async for _ in signals:
        if quitting.is_set():
            hurry.cancel()
        quitting.set()


dev = Command(
    "dev",
    _dev,
    usage="[flags] [-- flags of coord serve]",
    text="""
    Run a cluster on this machine, in one terminal, to try coord.

    The terminal shows the merged logs of all nodes. Press keys to kill, pause, cut off and restart a node, and h for
    help. Clients reach n1 at --port (7379), n2 at 17379 and n3 at 27379. The two ports after each of these are used for
    traffic between the members. Flags after '--' go to every node. Ctrl-C stops all nodes and keeps their data.

    Until the cluster serves, a terminal shows only errors. The other startup log lines appear if a node exits, if you
    press a key, or after 30 s. With flags after '--', or in a pipe, no line is held back.
    """,
    examples="""
    coord dev
    coord dev --tls
    coord dev --nodes 5 --data-dir /tmp/five
    coord dev -- --election-timeout=3s --log-level=debug
    """,
    flags=[
        Flag("nodes", f"How many nodes, 1 to {NODES_MAX}.", 3, int_value, "N"),
        Flag("port", "Port of n1 for clients.", 7379, int_value, "PORT"),
        Flag("data-dir", "Directory for the data of all nodes.", "./coord.dev", text_value, "DIR"),
        Flag("tls", "Serve clients over TLS, with certificates generated for this machine."),
    ],
    has_global_flags=False,
)
