"""`KV.RangeStream`: sends a range at one revision in chunks, as fast as its client reads.

Merging the chunks gives the response of `KV.Range`. Only the last chunk has the header, `more` and `count`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from coord.errors import ApiError, Unimplemented
from coord.etcd.encoding.base import Encoding
from coord.etcd.requester import OnLargeReply
from coord.etcd.services.handler import Connection, StreamHandler
from coord.etcd.services.large_response import LargeResponse
from coord.etcd.status import OK, status_of
from coord.mvcc.reads.ranges import is_in_key_order
from coord.node.reads.views import ReadView
from coord.protocol.ops import Method
from coord.protocol.ranges import parse_range

_FIRST_CHUNK_KEYS: Final = 10
"""As in etcd, chunks begin small and double, so that the client can start its work early."""


class RangeStream(StreamHandler, OnLargeReply):
    """Serves `KV.RangeStream`: asks the node for a read view of the range, and streams its keys in chunks."""

    request_type = "RangeRequest"
    response_type = "RangeStreamResponse"
    is_server_streaming = True
    is_streamed = True

    def __init__(self, connection: Connection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._requester = connection.requester_for(metadata)
        self._request_id = 0
        self._response: _Chunks | None = None
        self._is_ended = False

    def on_request(self, request: list[Any]) -> None:
        if self._request_id:
            return
        try:
            _check(request)
            # Look up the requester again. The connection may have discarded the one from `__init__`, because it had no
            # open request.
            self._requester = self.connection.requester_for(self.metadata)
        except ApiError as error:
            self.connection.finish(self.stream, *status_of(error))
        else:
            self._request_id = self._requester.request(Method.RANGE, request, self)

    def __call__(self, revision: int, result: Any, error: ApiError | None) -> None:
        assert error is not None, "a streamed range is answered by a view"
        self.connection.finish(self.stream, *status_of(error))

    def accept_large(self, answer: ReadView | bytes) -> bool:
        assert isinstance(answer, ReadView)
        if self._is_ended:
            answer.close()
        else:
            self._response = _Chunks(self.connection, self.stream, "RangeResponse", answer)
        return True

    def end(self) -> None:
        self._is_ended = True
        if self._response is not None:
            self._response.end()
        elif self._request_id in self._requester.open and not self._requester.is_gone:
            self._requester.cancel(self._request_id)


def _check(arguments: list[Any]) -> None:
    """Refuse the options that etcd's `RangeStream` does not support, so that programs stay portable to etcd."""
    request = parse_range(arguments)
    if request.sort_order and not is_in_key_order(request):
        raise Unimplemented("RangeStream does not support custom sort orders")
    if request.has_filter:
        raise Unimplemented("RangeStream does not support revision filters")


class _Chunks(LargeResponse):
    """Sends a range as many separate messages. No total size is needed in advance, so each record is read only once."""

    async def _send(self) -> None:
        assert self._view is not None
        connection = self.connection
        messages = _messages(connection.encoding, self._view)
        while (part := await self._next_slice(messages)) is not None:
            connection.send(self.stream, *map(bytes, part))
            connection.flush()
            if not await self._wait_for_capacity():
                return
        connection.finish(self.stream, OK, "")


def _messages(encoding: Encoding, view: ReadView) -> Iterator[bytes | None]:
    """Yield the encoded `RangeStreamResponse` messages. Yield None where the caller should let other tasks run."""
    slices = view.slices(*view.ranges[0])
    # Hold back each chunk until the next one exists, because the last chunk must also carry the header, `more` and
    # `count`.
    held = b""
    keys_max = _FIRST_CHUNK_KEYS
    while True:
        try:
            batch = next(slices)
        except StopIteration as stop:
            more, count = stop.value
            break
        if not batch:
            yield None
        while batch:
            if held:
                yield encoding.write(RangeStream.response_type, [held])
            held = encoding.pairs(batch[:keys_max])
            batch = batch[keys_max:]
            if batch:
                keys_max *= 2
    last = encoding.write("RangeResponse", [encoding.header(view.revision), [], more, count])
    yield encoding.write(RangeStream.response_type, [held + last])
