"""Hands work to threads beside another library that wraps them: `python wrapped_program.py ENDPOINT STEP …`.

The steps come in the given order. Each installs a library, or enters coord's first block, which installs its wrappers.
"""

import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from functools import partial

import coord

WAIT_S = 30
tracers = []
"""For each tracer, a function that sets its value in the caller, and one that reads it."""


def first_block():
    with coord.connect_sync(sys.argv[1], timeout=WAIT_S) as client, client.lock("first"):
        pass


def sentry():
    import sentry_sdk
    from sentry_sdk.integrations.threading import ThreadingIntegration

    class Silent(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            pass

    sentry_sdk.init(transport=Silent, default_integrations=False, integrations=[ThreadingIntegration()])
    tracers.append((partial(sentry_sdk.set_tag, "case"), lambda: sentry_sdk.get_isolation_scope()._tags.get("case")))


def opentelemetry():
    from opentelemetry import baggage, context
    from opentelemetry.instrumentation.threading import ThreadingInstrumentor

    ThreadingInstrumentor().instrument()
    tracers.append(
        (lambda case: context.attach(baggage.set_baggage("case", case)), partial(baggage.get_baggage, "case"))
    )


def gevent():
    from gevent import monkey

    monkey.patch_all()


def eventlet():
    import eventlet

    eventlet.monkey_patch()


class EarlyWorker(threading.Thread):
    """Its base class stays the original one when eventlet replaces `threading.Thread`."""

    def __init__(self, work):
        super().__init__()
        self.work = work

    def run(self):
        self.work()


def as_callback(pool, go, work):
    pool.submit(go.wait, WAIT_S).add_done_callback(lambda _: work())


STARTS = {
    "thread": lambda pool, go, work: threading.Thread(target=work).start(),
    "subclass": lambda pool, go, work: EarlyWorker(work).start(),
    "timer": lambda pool, go, work: threading.Timer(0, work).start(),
    "job": lambda pool, go, work: pool.submit(work),
    "callback": as_callback,
}


def can_write(client):
    try:
        client.put("k", b"")
    except coord.LockLost:
        return False
    return True


def check(client, start, end):
    case, go, outcome = f"{start}, {end}", threading.Event(), Future()

    def work():
        go.wait(WAIT_S)
        outcome.set_result((can_write(client), [read() for _, read in tracers]))

    for set_value, _ in tracers:
        set_value(case)
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(1))
        with suppress(OSError), nullcontext() if end == "no block" else client.lock("a"):
            with coord.unfenced() if end == "unfenced" else nullcontext():
                STARTS[start](pool, go, work)
            if end != "normal":
                raise OSError
        go.set()
        has_written, traced = outcome.result(WAIT_S)
        assert has_written == (end != "error"), f"{case}: {has_written=}"
        # Without coord too, no tracer follows a callback, and OpenTelemetry's follows no `run` of a subclass.
        is_followed = start != "callback" and not (start == "subclass" and "opentelemetry" in sys.argv)
        assert not is_followed or traced == [case] * len(tracers), f"{case}: the tracers have {traced}"
        assert can_write(client), f"{case}: the holder is refused"
        assert pool.submit(can_write, client).result(WAIT_S), f"{case}: a later job is refused"


if __name__ == "__main__":
    for step in sys.argv[2:]:
        globals()[step]()
    with coord.connect_sync(sys.argv[1], timeout=WAIT_S) as client:
        for start in STARTS:
            for end in ("error", "normal", "unfenced", "no block"):
                check(client, start, end)
