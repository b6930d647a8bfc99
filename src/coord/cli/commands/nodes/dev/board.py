"""The state of the `coord dev` screen: its nodes, what each key press does, and the status line. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

from attrs import define, field, frozen

from coord.cli.commands.nodes.dev.log_format import COLORS, colorize


class Condition(StrEnum):
    """The state of a node's process."""

    RUNNING = "running"
    PAUSED = "paused"
    DEAD = "dead"


class Action(StrEnum):
    """The action that a key press in `coord dev` triggers."""

    KILL = "kill"
    PAUSE = "pause"
    RESUME = "resume"
    START = "start"
    CUT = "cut off"
    HEAL = "heal"
    QUIT = "quit"


@frozen
class KeyCommand:
    """The result of a key press: apply `action` to the node named `node`. `QUIT` has no node."""

    action: Action
    node: str = ""


@define
class NodeState:
    """One node: its process, its links, and its Raft state at the last poll."""

    name: str
    member_id: int
    condition: Condition = Condition.RUNNING
    is_cut: bool = False
    is_reachable: bool = False
    """True if the node answered the last status poll."""
    is_starting: bool = False
    """True from the start of its process until its first answer."""
    errors: Sequence[str] = ()
    """The errors in the node's last status response. Just after startup, one says that its vote does not count yet
    (S1)."""
    term: int = 0
    leader_id: int = 0
    revision: int = 0

    @property
    def is_leader(self) -> bool:
        """True if the node is reachable and reports itself as the leader."""
        return self.is_reachable and self.leader_id == self.member_id

    @property
    def summary(self) -> str:
        """This node's part of the status line, such as "follower rev 12"."""
        words = []
        if self.condition is not Condition.RUNNING:
            words.append(self.condition.value)
        elif not self.is_reachable:
            words.append("starting" if self.is_starting else "silent")
        elif self.is_leader:
            words.append("leader")
        else:
            words.append("follower" if self.leader_id else "no leader")
        if self.is_cut:
            words.append("cut off")
        if self.is_reachable:
            words.append(f"rev {self.revision}")
        return " ".join(words)


HELP: Final = """
  1 2 3 …   choose a node              k   kill it, as kill -9 or a crash does
  p         pause it, or resume it     c   cut it off from the others, or reconnect it
  r         bring it back, whatever is wrong with it
  v         show all log events, or decisions only
  h         this help                  q   shut all nodes down, and quit
"""
_DIGITS: Final = "123456789"
_KEYS_SHOWN: Final = "k kill  p pause  c cut off  r bring back  h help  q quit"


@define
class Board:
    """The state of the `coord dev` screen: the nodes, which one is selected, and whether all log events are shown."""

    nodes: Sequence[NodeState]
    selected: int = 0
    shows_all: bool = False
    is_starting: bool = False
    """True until the cluster is stable for the first time."""
    notice: str = ""
    """The message to show in response to the last key press, or empty."""
    _by_id: dict[int, NodeState] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._by_id = {node.member_id: node for node in self.nodes}

    @property
    def node(self) -> NodeState:
        """The selected node, which key presses act on."""
        return self.nodes[self.selected]

    @property
    def names(self) -> Mapping[str, str]:
        """The nodes' names, keyed by member id in hex, which is how ids appear in log lines."""
        return {f"{member_id:x}": node.name for member_id, node in self._by_id.items()}

    @property
    def leader(self) -> NodeState | None:
        """The current leader, or None. If several nodes say they lead, the one with the highest term counts."""
        leaders = [node for node in self.nodes if node.is_leader]
        return max(leaders, key=lambda node: node.term, default=None)

    @property
    def is_stable(self) -> bool:
        """True if every node answers, follows the same leader, has a revision and reports no errors."""
        return not self.awaited

    @property
    def awaited(self) -> str:
        """What has to happen next for the cluster to be stable, or "" if it is."""
        if silent := [node.name for node in self.nodes if not node.is_reachable]:
            return f"{', '.join(silent)} to answer"
        if (leader := self.leader) is None:
            return "an election"
        # A node that has just started reports an error until its vote counts.
        late = [one.name for one in self.nodes if one.leader_id != leader.member_id or not one.revision or one.errors]
        return f"{', '.join(late)} to catch up" if late else ""

    def press(self, key: str) -> list[KeyCommand]:
        """Handle a key press, and return the commands to run. Any message for the user is left in `notice`."""
        self.notice = ""
        node = self.node
        if key in _DIGITS[: len(self.nodes)]:
            self.selected = _DIGITS.index(key)
            return []
        match key:
            case "k" if node.condition is not Condition.DEAD:
                return [KeyCommand(Action.KILL, node.name)]
            case "p" if node.condition is Condition.RUNNING:
                return [KeyCommand(Action.PAUSE, node.name)]
            case "p" if node.condition is Condition.PAUSED:
                return [KeyCommand(Action.RESUME, node.name)]
            case "c":
                return [KeyCommand(Action.HEAL if node.is_cut else Action.CUT, node.name)]
            case "r":
                return self._revive(node)
            case "v":
                self.shows_all = not self.shows_all
                self.notice = "all log events" if self.shows_all else "decisions only"
            case "h" | "?":
                self.notice = HELP
            case "q" | "\x03" | "\x04":
                return [KeyCommand(Action.QUIT)]
            case "k" | "p":
                self.notice = f"{node.name} is not running: press r to start it again"
        return []

    def _revive(self, node: NodeState) -> list[KeyCommand]:
        commands = [KeyCommand(Action.HEAL, node.name)] if node.is_cut else []
        if node.condition is Condition.DEAD:
            commands.append(KeyCommand(Action.START, node.name))
        elif node.condition is Condition.PAUSED:
            commands.append(KeyCommand(Action.RESUME, node.name))
        if not commands:
            self.notice = f"nothing is wrong with {node.name}"
        return commands

    def status_line(self, width: int, is_colored: bool) -> str:
        """Return the line at the bottom of the screen, no wider than `width`."""
        leader = self.leader
        term = max((node.term for node in self.nodes), default=0)
        state = f"leader {leader.name} term {term}" if leader else f"no leader term {term}"
        parts = [(f"waiting for {self.awaited}" if self.is_starting else state, "")]
        for number, node in enumerate(self.nodes):
            mark = "▸" if number == self.selected else ""
            parts.append((f"{mark}{node.name} {node.summary}", COLORS[number % len(COLORS)]))
        parts.append((_KEYS_SHOWN, ""))
        line = ""
        left = width - 1
        for text, color in parts:
            shown = (f" │ {text}" if line else f" {text}")[:left]
            left -= len(shown)
            line += colorize(shown, color, is_colored)
        return line

    def update(self, name: str, **found: Any) -> None:
        """Store the result of polling a node's status. Passing no keyword arguments marks the node as unreachable."""
        node = next(node for node in self.nodes if node.name == name)
        node.is_reachable = bool(found)
        for attribute, value in found.items():
            setattr(node, attribute, value)
        node.is_starting &= not found
        self.is_starting &= not self.is_stable
