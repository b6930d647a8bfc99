"""A small HTTP/2 server for gRPC clients and plain requests, without I/O.

`Http2Server` takes the bytes of a connection, and returns calls and messages. It is given the answers, and returns the
bytes to write.
"""

from coord.transport.http2.events import Called, Cancelled, Ended, Event, HalfClosed, Message
from coord.transport.http2.frames import PREFACE
from coord.transport.http2.server import Http2Server

__all__ = ["PREFACE", "Called", "Cancelled", "Ended", "Event", "HalfClosed", "Http2Server", "Message"]
