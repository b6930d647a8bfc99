"""Finds log events in lines of text, whatever journald, Docker, Kubernetes or a collector has put around them. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import orjson
from attrs import define, evolve, field

from coord.cli.commands.monitoring.explain.log_sources.console import HEAD, parse_console
from coord.cli.commands.monitoring.explain.log_sources.journal import Journal, entry_of
from coord.limits import MIB

LINE_CHARACTERS_MAX: Final = MIB
"""The longest line to parse. It is far more than a node ever writes, so a longer line is counted as not from coord."""
START: Final = '{"ts":'
"""The start of every JSON log line of a node. A client cannot forge it in a logged value, because quotes inside a JSON
string are escaped."""

_DEPTH_MAX: Final = 6
_NESTING_MAX: Final = 16
_COLOR: Final = re.compile(r"\x1b\[[0-9;]*+[A-Za-z]")
_CRI: Final = re.compile(r"\d{4}-\S++ std(?:err|out) ([PF]) ")

type Feed = Callable[[Mapping[str, Any]], bool]
"""Takes a JSON object, and returns True if it is an event of coord."""


@define
class LineReader:
    """Extracts coord's log events from text and passes them to `feed`, counting the lines that it cannot use."""

    feed: Feed
    now_s: float = 0.0
    """The current Unix time. It supplies the year for journal timestamps if the file has no line from a node."""
    events: int = 0
    cut: int = 0
    """The number of coord log lines that were truncated at the start or the end."""
    foreign: int = 0
    _part: str = ""
    """The fragments so far of a long line that the container runtime has split."""
    _block: list[str] = field(factory=list)
    """The lines so far of a pretty-printed JSON object, as `jq` and `journalctl -o json-pretty` print it."""
    _block_characters: int = 0
    _journal: Journal = field(factory=lambda: Journal(0.0))
    _line: str | Mapping[str, Any] = ""
    """The line currently being parsed: raw text, or the decoded object if it is in journald's JSON format."""

    def read(self, chunks: Iterable[str]) -> None:
        """Read one file, which comes in chunks of any size."""
        rest = ""
        is_too_long = False
        self._journal = Journal(self.now_s)
        for chunk in chunks:
            # Remove NUL bytes, which appear when a file is truncated while it is being written, or after a power
            # failure.
            *lines, rest = (rest + chunk.replace("\0", "").replace("\r", "\n")).split("\n")
            if lines and is_too_long:
                lines[0] = ""
                is_too_long = False
            for line in lines:
                self.take(line)
            if len(rest) > LINE_CHARACTERS_MAX:
                self.foreign += not is_too_long
                rest = ""
                is_too_long = True
        self.take("" if is_too_long else rest)
        self._end_block()
        self._take_part("", is_last=True)
        self.events += sum(map(self.feed, self._journal.end()))

    def take(self, line: str) -> None:
        """Parse one line of a log file. It may be only a piece of a split line or of a multi-line JSON object."""
        bare = line.strip()
        if not bare or (self._block and self._joins_block(line)):
            return
        if bare == "{":
            self._block = [line]
            self._block_characters = 0
        elif cri := _CRI.match(line):
            self._take_part(line[cri.end() :], is_last=cri[1] == "F")
        else:
            self._take_whole(line)

    def _joins_block(self, line: str) -> bool:
        indent = self._block[0].rstrip()[:-1]
        if line.rstrip(" ,") == indent + "}":
            block, self._block = self._block, []
            self._take_whole("".join(block) + "}")
            return True
        self._block_characters += len(line)
        if line.startswith((indent + " ", indent + "\t")) and self._block_characters <= LINE_CHARACTERS_MAX:
            self._block.append(line)
            return True
        self._end_block()
        return False

    def _end_block(self) -> None:
        block, self._block = self._block, []
        for line in block:
            self._take_whole(line)

    def _take_part(self, part: str, *, is_last: bool) -> None:
        self._part += part
        if self._part and (is_last or len(self._part) > LINE_CHARACTERS_MAX):
            line, self._part = self._part, ""
            self._take_whole(line)

    def _take_whole(self, line: str) -> None:
        counted = self.events + self.cut + self.foreign
        self._line = line
        self._search_text(line, 0)
        if counted == self.events + self.cut + self.foreign and not self._part and not line.isspace():
            told = self._journal.read(entry_of(self._line))
            self.foreign += told is None
            self.events += sum(map(self.feed, told or ()))

    def _search_text(self, text: str, depth: int) -> None:
        if "\x1b" in text:
            text = _COLOR.sub("", text)
        brace = text.find("{")
        # The line is in console format if a console header comes before the first brace, and otherwise may be JSON.
        # Whatever looks like the other format later in the line can only be a client's text inside a field.
        if brace and (head := HEAD.search(text, 0, len(text) if brace < 0 else brace)):
            self._count(parse_console(head))
        elif (value := _decoded(text[brace:])) is not None:
            self._search(value, depth)
        elif START in text:
            # A process that died may have left half a line, to which the next process appended its own. So split at
            # each start of an event.
            for piece in text.split(START)[1:]:
                self._count(_decoded(START + piece))
        elif '"seq":' in text or '{\\"ts\\":' in text or (brace >= 0 and START.startswith(text[brace:].rstrip())):
            self.cut += 1

    def _search(self, value: object, depth: int) -> None:
        """Search a JSON value recursively for log lines, since each log collector uses a different field for them."""
        if depth > _DEPTH_MAX:
            return
        if isinstance(value, str):
            if '{"' in value or "seq" in value:
                self._search_text(value, depth + 1)
        elif isinstance(value, dict):
            if depth == 0 and "MESSAGE" in value:
                self._line = value
            if self._give(value):
                return
            if depth == 0 and "stream" in value and isinstance(part := value.get("log"), str):
                self._take_docker(part)
            else:
                self._search(list(value.values()), depth)
        elif isinstance(value, list):
            if value and all(type(item) is int and 0 <= item < 256 for item in value):
                # journald encodes a message that contains a control character as a list of byte values.
                value = [bytes(value).decode("utf-8", "replace")]
            for item in value:
                self._search(item, depth + 1)

    def _take_docker(self, part: str) -> None:
        self._part += part
        if part.endswith(("\n", "}")) or len(self._part) > LINE_CHARACTERS_MAX:
            line, self._part = self._part, ""
            self._search_text(line, 1)

    def _count(self, event: Mapping[str, Any] | None) -> None:
        if event is None:
            self.cut += 1
        else:
            self._give(event)

    def _give(self, event: Mapping[str, Any]) -> bool:
        if event.get("node") == "" and event.get("event") == "node.process.failed":
            entry = entry_of(self._line)
            stamp = entry.stamp or str(event.get("ts"))
            told = self._journal.read(evolve(entry, message=str(event.get("error")), stamp=stamp, is_failure=True))
            if told is not None:
                self.events += max(1, sum(map(self.feed, told)))
                return True
            event = {**event, "node": entry.host or "a node"}
        if is_event := self.feed(event):
            self.events += 1 + sum(map(self.feed, self._journal.note(event, self._line)))
        return is_event


def _decoded(text: str) -> dict[str, Any] | None:
    """Parse `text` up to its last closing brace as one JSON object. Return None if it is anything else."""
    try:
        value = orjson.loads(text[: text.rfind("}") + 1])
    except orjson.JSONDecodeError:
        return None
    if not isinstance(value, dict):
        return None
    return _pruned(value, _NESTING_MAX) if text.count("{") + text.count("[") > _NESTING_MAX else value


def _pruned(value: Any, levels: int) -> Any:
    """Return `value` with None for the lists and objects below `levels`, since printing them would recurse too deep."""
    if isinstance(value, dict):
        return {name: _pruned(item, levels - 1) for name, item in value.items()} if levels else None
    if isinstance(value, list):
        return [_pruned(item, levels - 1) for item in value] if levels else None
    return value
