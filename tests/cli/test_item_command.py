"""What the handler of `coord queue work` records of a command."""

from __future__ import annotations

from contextlib import nullcontext
from subprocess import CalledProcessError

import pytest

from coord.cli.guardian import process
from coord.cli.guardian.launcher import GuardianFailed
from coord.cli.item_command import ItemCommand
from coord.client.clock import boot_time
from tests.client.recipes.blocking_rig import a_client, served

START = "subprocess.CalledProcessError: Command 'sh' returned non-zero exit status 3"


@pytest.mark.parametrize(
    ("output", "recorded"),
    [
        ("", "."),
        ("\x1b[31mdisk\x1b[0m\0is\r\nfull\n", ": disk is full"),
        ("x" * 9000 + "end", ": " + "x" * 220 + "end"),
        ("ü" * 9000, ": " + "ü" * 111),
    ],
    ids=["none", "colours", "long", "cut within a letter"],
)
def test_the_record_has_as_much_of_the_error_output_as_fits(output, recorded, monkeypatch):
    monkeypatch.setattr("coord.cli.item_command._note_failure", lambda *_: None)  # only a supervisor sets a time limit
    with (
        served() as (_, listener),
        a_client(listener, timeout=60, clock=boot_time) as client,
        client.session(600) as session,
    ):
        queue = client.queue("q")
        queue.put(output.encode())
        with pytest.raises(CalledProcessError), queue.claim(session, attempts=1) as item:
            ItemCommand(["sh", "-c", "cat >&2; exit 3"], lambda: None).run(item)
        assert [one.error for one in queue.list_set_aside()] == [START + recorded]


@pytest.mark.parametrize(
    ("source", "ends_worker"),
    [("raise SystemExit(2)", True), ("import os; os.kill(os.getpid(), 15)", False)],
    ids=["broken", "hit by the stop of the service"],
)
def test_a_guardian_that_does_not_start_costs_no_attempt(source, ends_worker, tmp_path, monkeypatch):
    (script := tmp_path / "guardian.py").write_text(source)
    monkeypatch.setattr(process, "__file__", str(script))
    stops = []
    with (
        served() as (_, listener),
        a_client(listener, timeout=60, clock=boot_time) as client,
        client.session(600) as session,
    ):
        queue = client.queue("q")
        queue.put(b"")
        with (
            pytest.raises(GuardianFailed) if ends_worker else nullcontext(),
            ItemCommand(["true"], lambda: stops.append("stop")) as command,
            queue.claim(session, attempts=1) as item,
        ):
            command.run(item)
        assert len(stops) == ends_worker
        with queue.claim(session, attempts=1, wait=60) as item:
            assert item.attempt == 1
