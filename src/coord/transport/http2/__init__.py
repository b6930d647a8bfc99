"""A small HTTP/2 server for gRPC calls and plain HTTP requests, which does no I/O itself.

Read `server.py` first. The caller feeds `Http2Server` the bytes of a connection, and gets back the events in
`events.py`, such as new calls and messages. The caller then passes in its responses, and gets back the bytes to write.
`output.py` does the flow control for outgoing data.

The package `h2` needs more CPU time for the frames of a put than etcd needs for the whole put, and `grpcio` needs still
more. `make bench NAME=http2` compares this server with `h2`.
"""

from coord.transport.http2.events import Called, Cancelled, Ended, Event, HalfClosed, Message
from coord.transport.http2.frames import PREFACE
from coord.transport.http2.server import Http2Server

__all__ = ["PREFACE", "Called", "Cancelled", "Ended", "Event", "HalfClosed", "Http2Server", "Message"]
