"""The unchanged client of the package `grpcio`, with the HTTP/2 server behind a socket."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any

import grpc
import pytest
import trio

from tests.transport.http2.echo_server import Echo, serve


def with_channel(use: Callable[[grpc.Channel, Echo], None], **options: int) -> None:
    """Run `use` in a thread, with a channel to an echo server."""
    echo = Echo()

    async def main() -> None:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        port = listeners[0].socket.getsockname()[1]

        def run() -> None:
            settings = [(f"grpc.{name}", value) for name, value in options.items()]
            with grpc.insecure_channel(f"127.0.0.1:{port}", settings) as channel:
                use(channel, echo)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, lambda stream: serve(stream, echo), listeners)
            await trio.to_thread.run_sync(run)
            nursery.cancel_scope.cancel()

    trio.run(main)


def failure(call: Callable[[], Any]) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.RpcError) as caught:
        call()
    return caught.value.code(), caught.value.details()


@pytest.mark.slow
def test_unary_calls_of_many_threads_share_a_connection() -> None:
    def use(channel: grpc.Channel, echo: Echo) -> None:
        call = channel.unary_unary("/test.Echo/Unary")
        with ThreadPoolExecutor(20) as pool:
            messages = [b"%d" % number * (number % 50) for number in range(1_000)]
            timeouts = [30 + number for number in range(1_000)]
            answers = pool.map(lambda message, timeout: call(message, timeout=timeout), messages, timeouts)
            assert list(answers) == messages

    with_channel(use)


@pytest.mark.slow
def test_large_messages_both_ways() -> None:
    def use(channel: grpc.Channel, echo: Echo) -> None:
        question = b"x" * 2_000_000
        assert channel.unary_unary("/test.Echo/Unary")(question, timeout=60) == question
        assert len(channel.unary_unary("/test.Echo/Large")(b"50000000", timeout=60)) == 50_000_000

    with_channel(use, max_receive_message_length=-1)


def test_errors_arrive_with_code_and_text() -> None:
    def use(channel: grpc.Channel, echo: Echo) -> None:
        fail = channel.unary_unary("/test.Echo/Fail")
        echo_back = channel.unary_unary("/test.Echo/Unary")
        text = "nothing is here: 100 % sure, Grüße\n"
        assert failure(lambda: fail(b"", timeout=30)) == (grpc.StatusCode.NOT_FOUND, text)
        text = "grpc: received message larger than max (2097153 vs. 2097152)"
        message = bytes(2_097_153)
        assert failure(lambda: echo_back(message, timeout=30)) == (grpc.StatusCode.RESOURCE_EXHAUSTED, text)
        text = 'grpc: Decompressor is not installed for grpc-encoding "deflate"'
        deflate = grpc.Compression.Deflate
        got = failure(lambda: echo_back(b"x" * 10_000, timeout=30, compression=deflate))
        assert got == (grpc.StatusCode.UNIMPLEMENTED, text)
        # The connection can still be used.
        assert echo_back(b"still here", timeout=30) == b"still here"

    with_channel(use)


def test_stream_goes_both_ways_and_is_cancelled_by_its_timeout() -> None:
    def use(channel: grpc.Channel, echo: Echo) -> None:
        got: list[bytes] = []
        questions: SimpleQueue[bytes | None] = SimpleQueue()
        questions.put(b"0")
        for answer in channel.stream_stream("/test.Echo/Stream")(iter(questions.get, None), timeout=60):
            got.append(answer)
            questions.put(b"%d" % len(got) if len(got) < 100 else None)
        assert got == [b"%d" % number for number in range(100)]
        never = channel.unary_unary("/test.Echo/Never")
        assert failure(lambda: never(b"", timeout=0.1))[0] is grpc.StatusCode.DEADLINE_EXCEEDED
        assert channel.unary_unary("/test.Echo/Unary")(b"", timeout=30) == b""
        assert len(echo.calls) == 2

    with_channel(use)
