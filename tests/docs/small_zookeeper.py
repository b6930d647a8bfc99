"""As much of ZooKeeper as kazoo needs for a lock, an election and a watch on a value, over ZooKeeper's own protocol.

It serves one client. So no client waits for a lock, and nodes need not be deleted with their session.
"""

from __future__ import annotations

import struct
from io import BytesIO
from socketserver import StreamRequestHandler, TCPServer

from attrs import define

SESSION_MS = 10_000
SEQUENCE = 2
"""The flag of a new node whose name gets a number."""
NO_NODE = -101
NODE_EXISTS = -110
UNKNOWN = -6
OF_WATCHES = -1
CHANGED = 3
CONNECTED = 3


class Refused(Exception):
    """An error code instead of an answer."""


@define
class Node:
    value: bytes
    created: int
    changed: int
    version: int = 0

    def stat(self) -> bytes:
        size = len(self.value)
        return struct.pack("!qqqqiiiqiiq", self.created, self.changed, 0, 0, self.version, 0, 0, 0, size, 0, 0)


def packed(value: bytes) -> bytes:
    return struct.pack("!i", len(value)) + value


def number(request: BytesIO) -> int:
    return int.from_bytes(request.read(4), signed=True)


def text(request: BytesIO) -> bytes:
    return request.read(max(number(request), 0))


class SmallZooKeeper(TCPServer):
    """Its nodes. A method takes a request without its header, and returns the answer without one."""

    allow_reuse_address = True

    def __init__(self, address: tuple[str, int]) -> None:
        super().__init__(address, Handler)
        self.nodes = {b"/": Node(b"", 0, 0)}
        self.changes = 0
        self.watched: set[bytes] = set()
        self.events: list[bytes] = []

    def find(self, path: bytes) -> Node:
        if path not in self.nodes:
            raise Refused(NO_NODE)
        return self.nodes[path]

    def create(self, request: BytesIO) -> bytes:
        path = text(request)
        value = text(request)
        flags = int.from_bytes(request.read()[-4:])  # after a list of permissions
        self.find(path.rpartition(b"/")[0] or b"/")
        self.changes += 1
        if flags & SEQUENCE:
            path += b"%010d" % self.changes
        if path in self.nodes:
            raise Refused(NODE_EXISTS)
        self.nodes[path] = Node(value, self.changes, self.changes)
        return packed(path)

    def delete(self, request: BytesIO) -> bytes:
        path = text(request)
        self.find(path)
        del self.nodes[path]
        return b""

    def exists(self, request: BytesIO) -> bytes:
        return self.find(text(request)).stat()

    def get(self, request: BytesIO) -> bytes:
        path = text(request)
        node = self.find(path)
        if any(request.read(1)):
            self.watched.add(path)
        return packed(node.value) + node.stat()

    def set(self, request: BytesIO) -> bytes:
        path = text(request)
        node = self.find(path)
        self.changes += 1
        node.value = text(request)
        node.changed = self.changes
        node.version = node.version + 1
        if path in self.watched:
            self.watched.remove(path)  # a watch reports one change
            self.events.append(struct.pack("!ii", CHANGED, CONNECTED) + packed(path))
        return node.stat()

    def children(self, request: BytesIO) -> bytes:
        parent = text(request) + b"/"
        names = [path.removeprefix(parent) for path in self.nodes if path.startswith(parent)]
        return struct.pack("!i", len(names)) + b"".join(map(packed, names))

    def ignore(self, request: BytesIO) -> bytes:
        return b""


PING = 11
CLOSE = -11
METHODS = {
    1: SmallZooKeeper.create,
    2: SmallZooKeeper.delete,
    3: SmallZooKeeper.exists,
    4: SmallZooKeeper.get,
    5: SmallZooKeeper.set,
    8: SmallZooKeeper.children,
    PING: SmallZooKeeper.ignore,
    CLOSE: SmallZooKeeper.ignore,
}


class Handler(StreamRequestHandler):
    server: SmallZooKeeper

    def handle(self) -> None:
        self.receive()  # the client asks for a session
        self.wfile.write(packed(struct.pack("!iiq", 0, SESSION_MS, 1) + packed(bytes(16)) + b"\0"))
        kind = 0
        while kind != CLOSE and (request := self.receive()).getbuffer():
            request_id = number(request)
            kind = number(request)
            try:
                answer = METHODS.get(kind, refuse)(self.server, request)
                error = 0
            except Refused as refused:
                answer = b""
                error = refused.args[0]
            while self.server.events:
                self.send(OF_WATCHES, 0, self.server.events.pop(0))
            self.send(request_id, error, answer)

    def receive(self) -> BytesIO:
        return BytesIO(self.rfile.read(int.from_bytes(self.rfile.read(4))))

    def send(self, request_id: int, error: int, answer: bytes) -> None:
        self.wfile.write(packed(struct.pack("!iqi", request_id, self.server.changes, error) + answer))


def refuse(server: SmallZooKeeper, request: BytesIO) -> bytes:
    raise Refused(UNKNOWN)
