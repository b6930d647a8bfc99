"""`coord watch`: prints changes of keys, and can run a command for each event.

The watch is given on the command line. With `-i`, any number of watches are read from standard input instead.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping, Sequence
from queue import Empty, SimpleQueue
from typing import Final, NoReturn

from attrs import evolve, frozen

from coord.cli.command import Command
from coord.cli.commands.keys.txn import parse_words, split_words
from coord.cli.event_commands import KEY_VARIABLE, TYPE_VARIABLE, EventCommands
from coord.cli.flags import Flag, Parsed, etcdctl_int_value, refuse_extra_arguments
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.jsonl import JsonLinesPrinter
from coord.cli.output.printer import Printer, WatchEvents
from coord.cli.stdin import TEXT_BYTES_MAX, read_line
from coord.cli.stdio import exit_when_reader_closes, report_ignored, show, show_message
from coord.client.responses import Batch, Header
from coord.client.sync.client import BlockingClient
from coord.client.sync.watch import BlockingWatch
from coord.command_base.errors import EXIT_ARGUMENTS, EXIT_INPUT, EXIT_INTERRUPTED, CommandError, bad_arguments
from coord.errors import ApiError, Compacted, ConnectionFailed
from coord.text.quoting import quote
from coord.types import Revision

FLAGS: Final = (
    Flag("prefix", "Watch all keys that begin with <key>; an empty <key> means every key."),
    Flag("rev", "Start with the changes of this revision; 0 is now.", 0, etcdctl_int_value, "REVISION"),
    Flag("prev-kv", "Also print the previous key and value."),
    Flag("progress-notify", "Periodically print a progress notification while nothing changes."),
    Flag("no-value", "Run the command without COORD_WATCH_VALUE, so that values may have any size."),
)
_END_VARIABLE: Final = "COORD_WATCH_RANGE_END"
_BAD_NUMBER: Final = "bad number of arguments"
_NO_COMMAND: Final = "bad number of arguments (found separator --, but no commands)"
_CONFLICT: Final = "bad number of arguments (found conflicting environment key)"
_POLL_S: Final = 0.1
"""With `-i`, a watch's thread waits at most this long for an event before it checks for a typed `progress`."""


@frozen
class WatchArguments:
    """The parsed arguments of a `watch`. `command`, if not empty, is run for each event."""

    key: bytes
    range_end: bytes | None
    is_prefix: bool
    since: int
    prev_kv: bool
    progress_notify: bool
    command: Sequence[str]
    has_value: bool = True


def parse_watch(line: Parsed, environ: Mapping[str, str]) -> WatchArguments:
    """Parse the arguments of a watch. Raises `CommandError` if they are wrong.

    The key and the range end may also come from the variables COORD_WATCH_KEY and COORD_WATCH_RANGE_END.
    """
    words = list(line.words)
    command: list[str] = []
    if line.after_dashes is not None:
        if not line.after_dashes:
            raise bad_arguments(_NO_COMMAND, "coord watch <key> -- <command> [arguments]")
        command = words[-line.after_dashes :]
        words = words[: -line.after_dashes]
    elif line.on("no-value"):
        report_ignored(["--no-value has no effect without a command"])
    key, range_end = _keys_in(environ)
    if range_end and not key:
        raise bad_arguments(f"{KEY_VARIABLE} is empty but got {_END_VARIABLE}={quote(range_end)}")
    if key and words:
        raise bad_arguments(_CONFLICT, f"unset {KEY_VARIABLE}, or give no key")
    if key:
        words = [key, *([range_end] if range_end else [])]
    if not words:
        raise bad_arguments(_BAD_NUMBER, "coord watch <key> [range_end]")
    refuse_extra_arguments(
        evolve(line, words=tuple(words)), 2, "put -- before a command to run, and start a separate watch for each key"
    )
    if len(words) == 2 and line.on("prefix"):
        raise bad_arguments("`range_end` and `--prefix` are mutually exclusive")
    return WatchArguments(
        os.fsencode(words[0]) or (b"" if line.on("prefix") else b"\0"),
        os.fsencode(words[1]) if len(words) == 2 else None,
        line.on("prefix"),
        line.number("rev"),
        line.on("prev-kv"),
        line.on("progress-notify"),
        command,
        has_value=not line.on("no-value"),
    )


def _keys_in(environ: Mapping[str, str]) -> tuple[str, str]:
    """Return the key and the range end that the environment asks to watch."""
    key = environ.get(KEY_VARIABLE, "")
    if TYPE_VARIABLE in environ and key.startswith('"'):
        # This process was started by another `coord watch`, which put the key of its event into the same variable. That
        # is not a request to watch the key, so ignore it.
        return "", ""
    return key, environ.get(_END_VARIABLE, "")


class _WatchPrinter:
    """Prints the events of one watch as they arrive, and runs the user's command for each of them."""

    def __init__(
        self,
        client: BlockingClient,
        arguments: WatchArguments,
        printer: Printer,
        lock: threading.Lock,
        commands: EventCommands,
    ) -> None:
        self._arguments = arguments
        self._printer = printer
        self._lock = lock
        self._commands = commands
        self.progress_requests: SimpleQueue[None] = SimpleQueue()
        self._is_behind = False
        try:
            self._watch: BlockingWatch = client.watch(
                arguments.key,
                prefix=arguments.is_prefix,
                range_end=arguments.range_end,
                since=arguments.since,
                prev_kv=arguments.prev_kv,
                progress_notify=arguments.progress_notify,
            )
        except Compacted as error:
            self._report_canceled(error, client.status().header)

    def follow(self, poll_s: float | None = None) -> None:
        """Print events until the node cancels the watch, and then raise `CommandError`.

        After each batch, and whenever none has come for `poll_s` seconds, check whether the user has asked for a
        progress notification.
        """
        while True:
            try:
                self._show(self._watch.next(poll_s))
            except TimeoutError:
                self._is_behind = False
                self._request_progress()
            except ApiError as error:
                self._report_canceled(error, self._watch._feed.header(Revision(0)))
            else:
                self._request_progress_while_busy()

    def _request_progress_while_busy(self) -> None:
        if self.progress_requests.empty() or self._is_behind or not self._watch.is_live:
            return
        try:
            self._request_progress()
        except ApiError, ConnectionFailed:
            # The client pauses a watch whose buffer is full, and a paused watch gets no answer. Each further try could
            # hold the events up for a whole timeout, so keep the request until they have all been printed.
            self.progress_requests.put(None)
            self._is_behind = True

    def _request_progress(self) -> None:
        try:
            self.progress_requests.get_nowait()
        except Empty:
            return
        self._watch.request_progress()

    def _show(self, batch: Batch) -> None:
        header = self._watch._feed.header(batch.revision)
        with self._lock:
            if not batch.events and not isinstance(self._printer, JsonLinesPrinter):
                show(b"progress notify: %d\n" % batch.revision)
            show(self._printer.watch(WatchEvents(header, batch)))
        if self._arguments.command:
            for event in batch.events:
                self._commands.run(self._arguments.command, event, batch.revision, has_value=self._arguments.has_value)

    def _report_canceled(self, error: ApiError, header: Header) -> NoReturn:
        compact_revision = error.compact_revision if isinstance(error, Compacted) else 0
        events = WatchEvents(header, Batch(Revision(0), ()), canceled=True, compact_revision=compact_revision)
        with self._lock:
            show_message(f"watch was canceled ({error.text})")
            show(self._printer.watch(events))
        hint = f"begin at revision {compact_revision} or later: --rev={compact_revision}" if compact_revision else ""
        raise CommandError("watch is canceled by the server", status=EXIT_INTERRUPTED, hint=hint) from error


def _watch(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("watch")
    commands = EventCommands()
    if line.on("interactive"):
        refuse_extra_arguments(line, 0, "with -i, enter each watch as a line on standard input")
        report_ignored(
            f"--{flag.name} is ignored with -i: add it to each 'watch' line of the input instead"
            for flag in FLAGS
            if flag.name in line.given
        )
        with settings.client(is_lasting=True) as client, commands.ending_with_watch():
            _InteractiveWatches(client, printer, commands).run()
        return
    arguments = parse_watch(line, os.environ)
    exit_when_reader_closes(commands.end_all)
    with settings.client(is_lasting=True) as client, commands.ending_with_watch():
        _WatchPrinter(client, arguments, printer, threading.Lock(), commands).follow()


class _InteractiveWatches:
    """Runs `coord watch -i`: reads watch requests from standard input, and prints each watch from its own thread."""

    def __init__(self, client: BlockingClient, printer: Printer, commands: EventCommands) -> None:
        self._client = client
        self._commands = commands
        self._printer = printer
        self._lock = threading.Lock()
        self._watchers: list[_WatchPrinter] = []

    def run(self) -> None:
        """Handle lines from standard input until Ctrl-C. As in etcdctl, reaching end of file is an error."""
        while (raw := read_line(TEXT_BYTES_MAX)).endswith(b"\n"):
            self._handle_line(os.fsdecode(raw).rstrip("\r\n"))
        raise CommandError("Error reading watch request line: EOF", status=EXIT_INPUT)

    def _handle_line(self, text: str) -> None:
        words = split_words(text)
        if not words:
            self._refuse(f"Invalid command: {text} (watch and progress supported)")
        elif words[0] == "progress" and len(words) > 1:
            self._refuse(f"Invalid command {text} (progress takes no arguments)")
        elif words[0] == "progress":
            for watcher in self._watchers:
                watcher.progress_requests.put(None)
        elif words[0] != "watch":
            self._refuse(f"Invalid command {text} (only support watch)")
        elif len(words) < 2 and not _keys_in(os.environ)[0]:
            self._refuse(f"Invalid command {text} (command type or key is not provided)")
        else:
            self._begin(words[1:])

    def _begin(self, words: list[str]) -> None:
        try:
            line = parse_words(words, FLAGS)
        except CommandError as failure:
            failure.status = EXIT_ARGUMENTS
            raise
        arguments = parse_watch(line, os.environ)
        with cluster_errors():
            watcher = _WatchPrinter(self._client, arguments, self._printer, self._lock, self._commands)
        self._watchers.append(watcher)
        threading.Thread(target=self._follow, args=(watcher,), daemon=True).start()

    def _follow(self, watcher: _WatchPrinter) -> None:
        try:
            watcher.follow(_POLL_S)
        except CommandError as failure:
            self._watchers.remove(watcher)
            if not failure.text:
                # An error without text means that the command run for an event failed. Exit the whole process, as
                # `coord watch` does without -i.
                self._commands.end_all()
                os._exit(failure.status)

    def _refuse(self, text: str) -> None:
        with self._lock:
            show_message(text)


watch = Command(
    "watch",
    _watch,
    usage="<key> [range_end] [flags] [-- command [arguments]]",
    text="""
    Print changes of a key, or of all keys from <key> up to but not including [range_end], as they happen.

    Prints PUT or DELETE, the key and the value, each on its own line. After a lost connection the watch resumes without
    missing a change. On a terminal, control characters are escaped.

    A command after '--' runs for every change. It finds the change in COORD_WATCH_REVISION, COORD_WATCH_EVENT_TYPE,
    COORD_WATCH_KEY and COORD_WATCH_VALUE; all but the revision are quoted. It may run 'coord watch' itself. A key or
    value that does not fit into a variable (128 KiB) ends the watch with an error. When the watch is stopped, its
    command gets SIGTERM, and SIGKILL 3 s later.

    Without <key> the watch takes it from COORD_WATCH_KEY and COORD_WATCH_RANGE_END. With -i it reads lines such as
    'watch <key> [flags]' and 'progress' from standard input.
    """,
    examples="""
    coord watch cfg/color
    coord watch cfg/ --prefix                # every key that begins with cfg/
    coord watch cfg/ --prefix --rev=1        # all of the history, then on
    coord watch cfg/ --prefix -w jsonl       # an object a line
    coord watch cfg/color -- sh -c 'echo "$COORD_WATCH_KEY is now $COORD_WATCH_VALUE"'
    """,
    flags=(Flag("interactive", "Read watches from standard input.", short="i"), *FLAGS),
)
