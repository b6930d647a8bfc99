"""`make robustness`: runs etcd's robustness traffic against three real nodes through faults, and judges the history.

The traffic and the validator are etcd's own, from the Go module that `checker/go.mod` pins.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from attrs import asdict

import coord
from bench.launcher import until
from coord.errors import LogDivergence
from scripts.needs import ROOT
from tests.clients import tools
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

from .persisted import UnusableLog, persisted_requests, read_archives
from .planted import PLANTED
from .scenarios import SCENARIOS, TIMEOUT_S, Scenario, status
from .verdict import ANSWERS_MIN, COUNTS_MIN, Facts, answers_after_fault, objections

RUNS = ROOT / "build" / "robustness"
KINDS = ("etcd", "kubernetes")
RECORDER_END_TIMEOUT_S = 180.0
JUDGE_TIMEOUT_S = 900.0
"""The validator gives up by itself after five minutes of search. This limit is for a checker that hangs."""
_ANSWERS = re.compile(r'^grpc_server_handled_total\{(?=.*"OK")(?=.*"etcdserverpb\.KV").*\} (\S+)$', re.MULTILINE)


def plan(rounds: int) -> list[tuple[int, str, str]]:
    """Return each run's round, scenario and kind of traffic. In two rounds, each scenario meets both kinds."""
    return [
        (number + 1, name, KINDS[(number + position) % len(KINDS)])
        for number in range(rounds)
        for position, name in enumerate(SCENARIOS)
    ]


def wait_for_answers(cluster: ProcessCluster, count: int) -> None:
    """Wait until each member's metrics show so many more answers. The verdict counts them again, in the history."""

    def answers(node: NodeProcess) -> float:
        page = until(lambda: node.http("/metrics")[1], TIMEOUT_S, f"the metrics of {node.name}")
        return sum(map(float, _ANSWERS.findall(page)))

    wanted = {node: answers(node) + count for node in cluster.nodes.values()}
    until(
        lambda: all(answers(node) >= total for node, total in wanted.items()),
        TIMEOUT_S,
        f"each member answers {count} calls",
        each_s=0.5,
    )


def final_hashes(cluster: ProcessCluster) -> dict[str, str]:
    """Return the members' hashes. `check_agreement` would write a key, of which the history knows nothing."""

    def applied() -> dict[str, int]:
        return {name: status(cluster, name).raft_applied_index for name in cluster.nodes}

    def hash_of(node: NodeProcess) -> str:
        with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
            answer = client.hash_kv()
        return f"{answer.hash} of revisions {answer.compact_revision} to {answer.hash_revision}"

    def hashes_at_one_index() -> dict[str, str] | None:
        # A compaction changes the hash, and a member may apply the last one later than the others.
        before = applied()
        hashes = {name: hash_of(node) for name, node in cluster.nodes.items()}
        return hashes if len({*before.values(), *applied().values()}) == 1 else None

    return until(hashes_at_one_index, TIMEOUT_S, "all members have applied the same entries", each_s=0.3)


@contextmanager
def noting_errors(facts: Facts, directory: Path) -> Iterator[None]:
    """Let an error fail the run without ending it, so that the history is still saved and judged."""
    try:
        yield
    except Exception as error:
        facts.errors.append(f"{type(error).__name__}: {error}".splitlines()[0])
        with (directory / "errors.log").open("a") as log:
            traceback.print_exc(file=log)


def record(checker: Path, directory: Path, scenario: Scenario, kind: str) -> None:
    """Take a new cluster through a fault under traffic, and leave in `directory` all that `judge` needs."""
    facts = Facts()
    archive = directory / "archive"
    cluster = scenario.cluster(directory, f"--archive-dir={archive}", "--watch-progress-notify-interval=100ms")
    try:
        with noting_errors(facts, directory), (directory / "record.log").open("w") as log:
            cluster.start()
            cluster.wait_for_version()
            command = str(checker), "record", str(directory), kind, *cluster.endpoints.split(",")
            with tools.started(*command, stdin=subprocess.PIPE, stdout=log, stderr=log) as recorder:
                with noting_errors(facts, directory), recorder.stdin:
                    wait_for_answers(cluster, 2 * ANSWERS_MIN)
                    try:
                        facts.evidence = scenario.cause(cluster)
                    finally:
                        print("the fault is over", file=recorder.stdin, flush=True)
                    wait_for_answers(cluster, 2 * ANSWERS_MIN)
                if recorder.wait(RECORDER_END_TIMEOUT_S):
                    facts.errors.append("the traffic did not end well: see record.log")
            for node in cluster.running:
                last = status(cluster, node.name)
                facts.members[node.name] = last.header.member_id
                facts.last_index = max(facts.last_index, last.raft_applied_index)
            assert facts.members.keys() == cluster.nodes.keys(), f"only {', '.join(facts.members)} still run"
            facts.hashes = final_hashes(cluster)
            until(lambda: facts.last_index in read_archives(archive).entries, TIMEOUT_S, "the archives", each_s=0.3)
    finally:
        cluster.cleanup()
        (directory / "facts.json").write_text(json.dumps(asdict(facts), indent=2))


def validate(checker: Path, directory: Path) -> tuple[Facts, dict[str, Any]]:
    """Return what a run noted, and what etcd's validator says about its history."""
    facts = Facts(**json.loads((directory / "facts.json").read_text()))
    try:
        requests = persisted_requests(read_archives(directory / "archive"), facts.last_index)
        (directory / "persisted.json").write_text(json.dumps(requests))
        printed = tools.run(str(checker), "judge", str(directory), timeout_s=JUDGE_TIMEOUT_S)
    except (UnusableLog, LogDivergence, tools.Fault) as error:
        raise tools.Fault("\n  ".join([*facts.errors, str(error)])) from None
    (directory / "judge.log").write_text(printed)
    return facts, json.loads((directory / "result.json").read_text())


def judge(checker: Path, directory: Path) -> bool:
    """Print the verdict on a recorded run, and return whether it has passed."""
    try:
        facts, result = validate(checker, directory)
    except tools.Fault as error:
        found = [str(error)]
    else:
        found = objections(facts, result)
        after = ", ".join(f"{name} {count}" for name, count in answers_after_fault(facts, result).items())
        print(f"  {facts.evidence or 'no fault'}; answers after that: {after}")
        counts = ", ".join(f"{result[key]} {what}" for key, (_, what) in COUNTS_MIN.items())
        print(f"  {result['Answered']} answered calls, {result['Failed']} failed calls; {counts}")
    for objection in found:
        print(f"  FAILED: {objection}")
    if found:
        print(f"  The files stay. To judge them again: make robustness AGAIN={directory}")
    return not found


def catches_planted_faults(checker: Path, directory: Path) -> bool:
    """Plant each fault in a copy of a run that has passed, and return whether the check catches them all."""
    for name, (plant, part) in PLANTED.items():
        copy = directory / name
        copy.mkdir()
        for folder in ("history", "archive"):
            shutil.copytree(directory / folder, copy / folder)
        for file in ("facts.json", "fault_end.json"):
            shutil.copy(directory / file, copy)
        try:
            plant(copy / "history")
            facts, result = validate(checker, copy)
            # A timeout would fail the run too, but would not show that the validator has seen the fault.
            assert result["Parts"][part]["Status"] == "Failure", f"the result is {result['Parts']}"
        except (AssertionError, tools.Fault) as error:
            print(f"  FAILED: the planted {name} in {copy} was not caught: {error}")
            return False
        print(f"  the planted {name} was caught: {objections(facts, result)[0].partition(' - ')[0]}")
    return True


def run_rounds(checker: Path, rounds: int) -> bool:
    """Run all scenarios, also after one has failed. Only the files of failed runs stay."""
    RUNS.mkdir(parents=True, exist_ok=True)
    runs = plan(rounds)
    passed = 0
    kinds_to_plant_in = set(KINDS)
    for number, name, kind in runs:
        print(f"== round {number}: {name}, with {kind} traffic")
        started = time.monotonic()
        directory = Path(tempfile.mkdtemp(prefix=f"{name}-{kind}-", dir=RUNS))
        record(checker, directory, SCENARIOS[name], kind)
        has_passed = judge(checker, directory)
        if has_passed and kind in kinds_to_plant_in:
            kinds_to_plant_in.remove(kind)
            has_passed = catches_planted_faults(checker, directory)
        if has_passed:
            passed += 1
            shutil.rmtree(directory)
            print(f"  passed in {time.monotonic() - started:.0f} s")
    print(f"== {passed} of {len(runs)} runs passed")
    return passed == len(runs)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make robustness")
    parser.add_argument("--rounds", type=int, default=1, help="how often to run each scenario")
    parser.add_argument("--again", type=Path, help="only judge the files that a failed run has left in this directory")
    chosen = parser.parse_args()
    if chosen.rounds < 1:
        parser.error("ROUNDS must be at least 1")
    if chosen.again and not (chosen.again / "facts.json").is_file():
        parser.error(f"{chosen.again} holds no run: AGAIN takes one of the directories in {RUNS}")
    if not shutil.which("go"):
        sys.exit("needs Go, to build etcd's checker: make release-check STAGES=robustness installs it")
    sys.stdout.reconfigure(line_buffering=True)
    # SIGTERM must end the nodes too, as Ctrl-C does.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print("== building etcd's checker, which takes some minutes the first time")
    try:
        checker = tools.build_go("../robustness/checker", ".", "robustness")
    except tools.Fault as error:
        sys.exit(str(error))
    sys.exit(not (judge(checker, chosen.again) if chosen.again else run_rounds(checker, chosen.rounds)))


if __name__ == "__main__":
    main()
