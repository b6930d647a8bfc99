"""The program that traces a client gives its spans the right parents and ends, on each runtime."""

from __future__ import annotations

import json
import sys

import pytest

from tests.docs.test_examples import Access, all_forms, examples, run

(PROGRAM,) = (code for _, code in examples("python", "docs/client.md") if "TracerProvider" in code)
IN_MEMORY = """
from opentelemetry.sdk.trace import export
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
kept = InMemorySpanExporter()
export.ConsoleSpanExporter = lambda: kept
"""
REPORT = """
import json
spans = kept.get_finished_spans()
names = {one.context.span_id: one.name for one in spans}
print(json.dumps([[one.name, one.parent and names[one.parent.span_id], one.status.is_ok] for one in spans]))
"""


def spans(code: str, access: Access) -> list[list[object]]:
    """Return the name, the parent and the success of each span, in the order of their ends."""
    ended = run([sys.executable, "-c", IN_MEMORY + code + REPORT], access)
    assert (ended.returncode, ended.stderr) == (0, "")
    return json.loads(ended.stdout)


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("code", all_forms(PROGRAM))
def test_a_wait_and_a_call_are_children_of_the_request(code: str, access: Access) -> None:
    # The cluster refuses the second put. Its span has that error only if the span lasts until the answer.
    put = next(line for line in code.splitlines() if "client.put(" in line)
    indent = put.removesuffix(put.lstrip())
    refused = f"{indent}with suppress(coord.errors.NotFound):\n    {put.removesuffix(')')}, lease=7)"
    code = "from contextlib import suppress\n" + code.replace(put, f"{put}\n{refused}")
    assert spans(code, access) == [
        ["wait for report", "request", True],
        ["coord.put", "request", True],
        ["coord.put", "request", False],
        ["request", None, True],
    ]
