"""The gRPC client of a mirror completes a call while the server recycles the connection."""

from __future__ import annotations

import socket
import struct
from base64 import b64decode
from typing import cast

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection

from coord.copying.mirror.grpc_client import GrpcConnection
from coord.copying.mirror.json_client import text
from coord.etcd.encoding import protobuf
from coord.etcd.encoding.json import from_object
from coord.limits import MIB


class Server:
    """The socket to a server that sends a snapshot in two messages, and a GOAWAY after `after` of its three parts."""

    def __init__(self, last_stream: int, error_code: int = 0, after: int = 1, chunk_bytes: int = MIB) -> None:
        self.http = H2Connection(H2Configuration(client_side=False))
        self.http.initiate_connection()
        self.goaway = b"\0\0\x08\x07" + bytes(5) + struct.pack(">II", last_stream, error_code)
        self.after = after
        self.chunk_bytes = chunk_bytes
        self.unsent: bytes | None = None

    def sendall(self, data: bytes) -> None:
        if self.unsent is not None:
            return
        self.http.receive_data(data)
        self.http.send_headers(1, [(":status", "200")])
        parts = []
        for blob in (b"one", b"two"):
            message = protobuf.write("SnapshotResponse", from_object("SnapshotResponse", {"blob": text(blob)}))
            self.http.send_data(1, len(message).to_bytes(5, "big") + message)
            parts.append(self.http.data_to_send())
        self.http.send_headers(1, [("grpc-status", "0")], end_stream=True)
        parts.append(self.http.data_to_send())
        parts.insert(self.after, self.goaway)
        # A server sends nothing more for a call that its GOAWAY has aborted.
        self.unsent = b"".join(parts if self.goaway.endswith(bytes(4)) and any(self.goaway[9:13]) else parts[:2])

    def recv(self, _: int) -> bytes:
        assert self.unsent, "the client waits for an answer that will never come"
        data, self.unsent = self.unsent[: self.chunk_bytes], self.unsent[self.chunk_bytes :]
        return data


def snapshot(connection: GrpcConnection) -> list[bytes]:
    return [b64decode(one["result"]["blob"]) for one in connection.call("maintenance/snapshot", {}, "", MIB)]


def connected(server: Server) -> GrpcConnection:
    return GrpcConnection(cast(socket.socket, server), "http://etcd:2379")


@pytest.mark.parametrize(("after", "chunk_bytes"), [(1, 1), (1, MIB), (2, 7), (3, MIB)])
@pytest.mark.parametrize("last_stream", [1, 2**31 - 1])
def test_a_graceful_goaway_ends_only_later_calls(last_stream: int, after: int, chunk_bytes: int) -> None:
    connection = connected(Server(last_stream, after=after, chunk_bytes=chunk_bytes))
    assert snapshot(connection) == [b"one", b"two"]
    with pytest.raises(ConnectionResetError, match="no more calls"):
        snapshot(connection)


@pytest.mark.parametrize(("last_stream", "error_code"), [(0, 0), (1, 2)], ids=["before the call", "with an error"])
def test_any_other_goaway_aborts_the_call(last_stream: int, error_code: int) -> None:
    with pytest.raises(ConnectionResetError, match="aborted the call"):
        snapshot(connected(Server(last_stream, error_code)))
