"""Health checks of a registered instance: parsing them, running them, and deciding when the instance is unhealthy."""

from __future__ import annotations

import inspect
import re
import socket
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from string import punctuation
from typing import Final
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from attrs import define, evolve, field, frozen

from coord.client.work_functions import is_undone
from coord.loops.current import current_loop
from coord.loops.loop import Event
from coord.transport.tcp import connect, write_all
from coord.transport.tls.context import client_context

HEAD_BYTES_MAX: Final = 256 * 1024
"""At most about this many bytes of the response to an HTTP health check are read, including any interim answers."""
REDIRECTS_MAX: Final = 5
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_RECEIVE_BYTES: Final = 8 * 1024
HUNG_RUNS_MAX: Final = 4
"""If this many earlier runs of a health check are still hanging, the check fails without starting another run. The
limit is above 1, so that a single hung run does not keep the instance deregistered."""
HUNG: Final = f"{HUNG_RUNS_MAX} earlier runs of this health check are still hanging"


@frozen
class TcpCheck:
    """Passes if the address accepts a connection."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"tcp://{_host_and_port(self.host, self.port)}"


@frozen
class HttpCheck:
    """Passes if the answer to a GET has a status from 200 to 399, after up to five redirects within the server."""

    host: str
    port: int
    target: str
    """The path and query string of the URL to request."""
    tls: ssl.SSLContext | None = field(default=None, eq=bool)

    def __str__(self) -> str:
        return f"{self._scheme}://{_host_and_port(self.host, self.port)}{self.target}"

    @property
    def _scheme(self) -> str:
        return "http" if self.tls is None else "https"

    @property
    def request(self) -> bytes:
        """The raw HTTP GET request that this health check sends."""
        lines = (
            f"GET {self.target} HTTP/1.1",
            f"Host: {_host_and_port(self.host, self.port)}",
            "User-Agent: coord",
            "Accept: */*",
            "Connection: close",
        )
        return "\r\n".join((*lines, "", "")).encode()

    def redirected(self, location: bytes) -> HttpCheck | None:
        """Return the check of the page that a `Location` header names, or None unless this server has that page.

        Another server, such as that of a login page, says nothing about this instance's health.
        """
        try:
            # Servers send spaces and raw UTF-8 here, which a request line must not have.
            url = urlsplit(urljoin(str(self), quote(location, safe=punctuation)))
            is_same = url.scheme == self._scheme and (url.hostname, _port_of(url)) == (self.host, self.port)
        except ValueError:
            return None
        return evolve(self, target=_target_of(url)) if is_same else None


type Check = TcpCheck | HttpCheck | Callable[[], object]
"""A health check: a TCP connect, an HTTP GET, or a function, which must return None or something true."""


@frozen
class CheckSchedule:
    """A health check, how often it runs, and how long it may take."""

    check: Check
    interval_s: float
    timeout_s: float

    def __attrs_post_init__(self) -> None:
        if self.interval_s <= 0 or self.timeout_s <= 0:
            raise ValueError("check_interval and check_timeout must be greater than 0 seconds")


def schedule_of(check: str | Callable[[], object], interval_s: float, timeout_s: float | None) -> CheckSchedule:
    """Build a `CheckSchedule` from the arguments of `register`. Raises `ValueError`.

    The timeout defaults to the interval.
    """
    what = parse_check(check) if isinstance(check, str) else check
    return CheckSchedule(what, interval_s, interval_s if timeout_s is None else timeout_s)


def _name_of(check: Check) -> str:
    """Return the name of a check, for messages."""
    if isinstance(check, TcpCheck | HttpCheck):
        return str(check)
    return getattr(check, "__name__", type(check).__name__)


def _failure_of(check: Check, result: object) -> str:
    """Return the failure message for a check function's return value or exception, or an empty string for a pass."""
    if isinstance(result, BaseException):
        try:
            return f"{_name_of(check)}: {type(result).__name__}: {result}"
        except Exception:
            return f"{_name_of(check)}: {type(result).__name__}"
    if is_undone(result) or inspect.isawaitable(result):
        return (
            f"{_name_of(check)}: it returned a {type(result).__name__}, which would never run: use a regular function, "
            "or an async one with the async client"
        )
    return "" if result is None or result else f"{_name_of(check)}: {result!r:.60}"


def parse_check(text: str) -> TcpCheck | HttpCheck:
    """Parse `tcp://host:port`, or an http or https URL. Raises `ValueError`."""
    allowed = "tcp://host:port or http://host:port/path, or the same with https"
    if not text.isascii() or not text.isprintable() or " " in text:
        raise ValueError(f"check {text!r}: expected {allowed}, in ASCII and without spaces")
    try:
        url = urlsplit(text)
        host = url.hostname or ""
        port = url.port
    except ValueError as error:
        raise ValueError(f"check {text!r}: {error}") from None
    if url.scheme not in ("tcp", "http", "https") or not host:
        raise ValueError(f"check {text!r}: expected {allowed}")
    if url.username is not None or url.fragment:
        raise ValueError(f"check {text!r}: the URL of a health check must not contain a user name or a #fragment")
    if url.scheme != "tcp":
        tls = None
        if url.scheme == "https":
            tls = client_context()
            tls.load_default_certs()
        return HttpCheck(host, _port_of(url), _target_of(url), tls)
    if port is None or url.path not in ("", "/") or url.query:
        raise ValueError(f"check {text!r}: expected tcp://host:port")
    return TcpCheck(host, port)


def _port_of(url: SplitResult) -> int:
    return _DEFAULT_PORTS[url.scheme] if url.port is None else url.port


def _target_of(url: SplitResult) -> str:
    return (url.path or "/") + (f"?{url.query}" if url.query else "")


def _host_and_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@define(eq=False)
class Health:
    """Whether an instance counts as healthy, after the results of its checks.

    The first check decides alone. After that, `fail_after` failures in a row make the instance unhealthy, so that one
    lost packet does not deregister a server. `pass_after` passes in a row make it healthy again.
    """

    fail_after: int
    pass_after: int
    is_healthy: bool = field(default=False, init=False)
    why_not: str = field(default="it has not been checked yet", init=False)
    """Why the last health check failed; empty if it passed."""
    _is_decided: bool = field(default=False, init=False)
    _contrary_results: int = field(default=0, init=False)

    def __attrs_post_init__(self) -> None:
        if self.fail_after < 1 or self.pass_after < 1:
            raise ValueError("fail_after and pass_after must be 1 or more")

    def clone(self) -> Health:
        """Return a new `Health` with the same thresholds, and no recorded results."""
        return Health(self.fail_after, self.pass_after)

    def record(self, why_not: str) -> bool:
        """Record a check's failure message, or an empty string for a pass. Return whether `is_healthy` has changed."""
        self.why_not = why_not
        passed = not why_not
        if passed is self.is_healthy:
            self._contrary_results = 0
            self._is_decided = True
            return False
        self._contrary_results += 1
        if self._is_decided and self._contrary_results < (self.pass_after if passed else self.fail_after):
            return False
        self._contrary_results = 0
        self._is_decided = True
        self.is_healthy = passed
        return True


type CheckFunction = Callable[[], object] | Callable[[], Awaitable[object]]
"""A check that must return None or something true. A plain function runs on the event loop, and must not block."""


async def run_check(check: Check, timeout: float) -> str:
    """Run a check within `timeout` seconds. Return why the instance is not healthy; empty if it is."""
    try:
        with current_loop().within(timeout):
            if isinstance(check, TcpCheck):
                (await connect(check.host, check.port)).close()
                return ""
            if isinstance(check, HttpCheck):
                return await _run_http(check)
            return await _call(check)
        return _no_answer(check, timeout)
    except BrokenPipeError, ConnectionResetError:
        return f"{_name_of(check)}: the connection was closed"
    except ssl.SSLCertVerificationError as error:
        return (
            f"{_name_of(check)}: its certificate could not be verified: {error.verify_message} (SSL_CERT_FILE sets the "
            "trusted CAs)"
        )
    except OSError as error:
        return f"{_name_of(check)}: {error.strerror or error}"


def _no_answer(check: Check, timeout: float) -> str:
    return f"{_name_of(check)}: no answer within {timeout:g} s"


async def _run_http(check: HttpCheck) -> str:
    """Request the check's page, follow its redirects, and return why the last answer fails the check, if it does."""
    page = check
    for redirects in range(REDIRECTS_MAX + 1):
        with await connect(page.host, page.port) as sock:
            status, location = await _read_answer(_Lines(await _send_request(sock, page)))
        if redirects == REDIRECTS_MAX or not location or (following := page.redirected(location)) is None:
            break
        page = following
    if 200 <= status < 400:
        return ""
    why = f"status {status}" if status else "the answer is not HTTP"
    return f"{check}: {why}" + (f", after a redirect to {page.target:.200}" if redirects else "")


@define
class _Lines:
    """Splits the start of an HTTP response into lines. A small install of the client has no h11 for that."""

    _receive: Callable[[], Awaitable[bytes]]
    _data: bytes = b""
    _start: int = 0

    async def next(self) -> bytes:
        """Return the next line without its ending. After the response or `HEAD_BYTES_MAX`, all lines are empty."""
        while (end := self._data.find(b"\n", self._start)) < 0:
            if len(self._data) >= HEAD_BYTES_MAX or not (more := await self._receive()):
                end = len(self._data)
                break
            self._data += more
        line = self._data[self._start : end]
        self._start = end + 1
        return line.removesuffix(b"\r")


async def _read_answer(lines: _Lines) -> tuple[int, bytes]:
    """Return the final status of a response, or 0 if it is not HTTP, and the `Location` if it is a redirect.

    No more is read than that needs, so a page that is slow after its status line still passes.
    """
    # Any number of interim answers, such as 103 Early Hints, may come first (RFC 9110 §15.2).
    while 100 <= (status := _status_in(await lines.next())) < 200:
        while await lines.next():
            pass
    while status in _REDIRECTS and (header := await lines.next()):
        name, _, value = header.partition(b":")
        if name.lower() == b"location":
            return status, value.strip()
    return status, b""


def _status_in(line: bytes) -> int:
    found = re.match(rb"\s*HTTP/1\.\S*\s+(\d{3})(?!\S)", line)
    return int(found[1]) if found else 0


async def _send_request(sock: socket.socket, check: HttpCheck) -> Callable[[], Awaitable[bytes]]:
    """Send a health check's HTTP request, and return a function that receives the next bytes of the response."""
    if check.tls is None:
        await write_all(sock, check.request)
        return partial(_receive, sock)
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    tls = check.tls.wrap_bio(incoming, outgoing, server_hostname=check.host.removesuffix("."))

    async def complete[Result](step: Callable[[], Result]) -> Result:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                await write_all(sock, outgoing.read())
                if not incoming.write(await _receive(sock)):
                    raise ConnectionResetError from None

    await complete(tls.do_handshake)
    await complete(lambda: tls.write(check.request))
    return lambda: complete(tls.read)


async def _receive(sock: socket.socket) -> bytes:
    while True:
        await current_loop().wait_readable(sock.fileno())
        try:
            return sock.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            continue


async def _call(check: CheckFunction) -> str:
    try:
        result = check()
        if inspect.isawaitable(result):
            result = await result
        # Testing the result can raise too, as it does for an array.
        return _failure_of(check, result)
    except (Exception, SystemExit) as error:
        # An exception from the check function is just a failed check, and must not end the program.
        return _failure_of(check, error)


async def watch_health(
    check: Check, health: Health, interval: float, timeout: float, on_change: Callable[[], None]
) -> None:
    """Run a check every `interval` seconds, and call `on_change` when `health` changes."""
    loop = current_loop()
    running: set[Event] = set()

    async def run(ended: Event, results: list[str]) -> None:
        # Clean up in `finally`, because this task can end without a result: under asyncio, a check that awaits a
        # cancelled task gets `CancelledError` too.
        try:
            results.append(await run_check(check, timeout))
        finally:
            running.remove(ended)
            ended.set()

    async with loop.nursery() as nursery:
        while True:
            due = loop.now() + interval
            results = [f"{_name_of(check)}: {HUNG}"]
            if len(running) < HUNG_RUNS_MAX:
                # Run each check in its own task, because it may ignore its timeout. For example, Trio's wait for a
                # thread cannot be cancelled.
                results = [_no_answer(check, timeout)]
                running.add(ended := loop.event())
                nursery.start_soon(run, ended, results)
                with loop.within(timeout):
                    await ended.wait()
            if health.record(results[-1]):
                on_change()
            await loop.sleep_until(due)
