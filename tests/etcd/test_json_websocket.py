"""Calls of the JSON gateway over a WebSocket, without a socket."""

from __future__ import annotations

import json
from typing import Any

import pytest
from websockets.client import ClientProtocol
from websockets.frames import DATA_OPCODES, Frame
from websockets.uri import parse_uri

from coord.etcd.json_server import JsonServer
from coord.node.clients import tokens
from coord.transport.http2.events import Called, Ended, Event, HalfClosed, Message, TooLarge


class Browser:
    """A WebSocket of the package `websockets` to a server that takes messages of 1 000 bytes, before base64."""

    def __init__(self, path: str, server: JsonServer | None = None, cookie: str = "", **options: Any) -> None:
        self.server = server or JsonServer(1_000, lambda request: None)
        self.socket = ClientProtocol(parse_uri(f"ws://n1{path}"), **options)
        self.messages = [b""]
        request = self.socket.connect()
        if cookie:
            request.headers["Cookie"] = cookie
        self.socket.send_request(request)
        self.events = self.exchange()

    def exchange(self) -> list[Event]:
        events = self.server.receive(b"".join(self.socket.data_to_send()))
        self.socket.receive_data(b"".join(self.server.data_to_send()))
        for frame in self.socket.events_received():
            if isinstance(frame, Frame) and frame.opcode in DATA_OPCODES:
                self.messages[-1] += frame.data
                self.messages += [b""] * frame.fin
        return events

    def say(self, text: bytes) -> list[Event]:
        self.socket.send_text(text)
        return self.exchange()

    @property
    def heard(self) -> list[Any]:
        self.exchange()
        return [json.loads(message) for message in self.messages[:-1]]

    @property
    def close_code(self) -> int | None:
        return self.socket.close_rcvd and self.socket.close_rcvd.code


def test_a_stream_carries_messages_both_ways_until_an_error_closes_it() -> None:
    browser = Browser("/v3/watch")
    (called,) = browser.events
    assert isinstance(called, Called)
    assert called.path == "/etcdserverpb.Watch/Watch"
    assert browser.say(b'{"a": 1}\n') == [Message(1, b'{"a": 1}')]
    browser.server.send(1, b"1", b"2")
    browser.socket.send_binary(b'{"b"', fin=False)
    browser.socket.send_ping(b"")
    browser.socket.send_continuation(b": 2}", fin=True)
    assert browser.exchange() == [Message(1, b'{"b": 2}')]
    browser.server.begin_message(1, 0, is_answer=False)
    browser.server.send_part(1, b"3")
    browser.server.end_message(1, is_answer=False)
    browser.server.finish(1, 14, "no leader")
    assert browser.exchange() == [Ended("")]
    *results, error = browser.heard
    assert results == [{"result": number} for number in (1, 2, 3)]
    assert (error["error"]["code"], browser.close_code) == (14, 1000)


@pytest.mark.parametrize("is_in_parts", [False, True])
def test_the_first_message_is_the_whole_request_of_a_unary_call(is_in_parts: bool) -> None:
    browser = Browser("/v3/kv/range")
    assert browser.say(b"{}") == [Message(1, b"{}"), HalfClosed(1)]
    assert browser.say(b"{}") == []
    if is_in_parts:
        browser.server.begin_message(1, 0, is_answer=True)
        browser.server.send_part(1, b"[1]")
        browser.server.end_message(1, is_answer=True)
    else:
        browser.server.answer(1, b"[1]")
    assert (browser.heard, browser.close_code) == ([[1]], 1000)


def test_a_message_that_is_cut_never_ends() -> None:
    browser = Browser("/v3/watch")
    browser.server.begin_message(1, 0, is_answer=False)
    browser.server.finish(1, 14, "cut")
    assert (browser.heard, browser.close_code) in (([], 1011), ([], None))
    assert browser.socket.close_sent is not None


def test_a_message_that_is_no_object_is_passed_on_to_be_refused() -> None:
    assert Browser("/v3/watch").say(b"nonsense") == [Message(1, b"nonsense")]


def test_a_message_above_the_limit_closes_the_websocket() -> None:
    browser = Browser("/v3/watch")
    assert (browser.say(bytes(1_334)), browser.close_code) == ([TooLarge(1), Ended("")], 1009)


def test_a_close_of_the_client_ends_the_call() -> None:
    browser = Browser("/v3/watch")
    browser.socket.send_close(1000)
    assert (browser.exchange(), browser.server.is_open(1), browser.close_code) == ([Ended("")], False, 1000)


def test_a_connection_that_was_used_before_can_become_a_websocket() -> None:
    server = JsonServer(1_000, lambda request: None)
    server.receive(b"HEAD /v3/kv/range HTTP/1.1\r\nHost: n1\r\n\r\n")
    server.data_to_send()
    assert Browser("/v3/watch", server).say(b"{}") == [Message(2, b"{}")]


def test_an_unknown_path_gets_no_websocket() -> None:
    assert "404" in str(Browser("/v3/nothing").socket.handshake_exc)


TOKEN = tokens.sign(b"key", ["root", 1])


@pytest.mark.parametrize(
    "options", [{"subprotocols": ["Bearer", TOKEN.replace("=", "")]}, {"cookie": f"theme=dark; token={TOKEN}; a=b"}]
)
def test_a_browser_can_give_its_token(options: dict[str, Any]) -> None:
    browser = Browser("/v3/watch", **options)
    assert browser.socket.handshake_exc is None
    assert browser.events[0].metadata["authorization"] == TOKEN  # type: ignore[union-attr]
