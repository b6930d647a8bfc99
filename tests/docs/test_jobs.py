"""The cron job and the worker pool of the manual, on a real node."""

from __future__ import annotations

import re
import sys
import time

import pytest

from tests.docs.test_examples import examples, on_trio, run

pytestmark = pytest.mark.slow


def example(language, mark):
    """Return the one example of the page about workers that contains `mark`."""
    (code,) = (code for _, code in examples(language, "docs/workers.md") if mark in code)
    return code


ONCE = example("python", "session.once(")
POOL = example("python", "session.partitions(")
CRONTAB = example("crontab", "coord once")
ASYNC_POOL = """
import asyncio

import coord

SHARDS = [f"shard-{number}" for number in range(8)]


async def main() -> None:
    async with coord.connect() as client, client.session() as session:

        async def work(shard: coord.Partition) -> None:
            print("working on", shard.name)
            while True:
                await client.put(f"progress/{shard.name}", b"...")
                await asyncio.sleep(1)

        await session.partitions("indexers", SHARDS, work)


asyncio.run(main())
"""


def printed_by(code, access):
    ended = run([sys.executable, "-c", code], access)
    assert (ended.returncode, ended.stderr) == (0, "")
    return ended.stdout


def test_the_first_command_prints_the_date_once_in_a_minute(client_shell):
    command = example("sh", "coord once")
    minute = time.time() // 60
    dates = client_shell.run(command * 2).splitlines()
    assert 1 <= len(dates) <= 1 + time.time() // 60 - minute


def test_the_cron_job_succeeds_once_on_three_hosts(client_shell, tmp_path):
    script = tmp_path / "report.sh"
    script.write_text('#!/bin/sh\nmkdir tried 2>/dev/null && exit 3\necho "$COORD_ONCE_ID" >>reports\n')
    script.chmod(0o755)
    host = f"({CRONTAB.splitlines()[-1].split(maxsplit=5)[5]}; echo $?)"
    assert sorted(client_shell.run(f"({host} & {host} & wait); {host}").split()) == ["0", "0", "3"]
    # An hour may end between two hosts.
    reports = (tmp_path / "reports").read_text().split()
    assert len(reports) == len(set(reports)) > 0
    assert re.search(
        r"Z +succeeded +coord.*\nreport .*Z +failed, exit status 3 ", client_shell.run("coord runs report")
    )
    assert '"succeeded"' in client_shell.run("coord runs -w json")


def test_the_commands_refuse_a_repeat_and_a_bad_period_and_put_with_a_ttl(client_shell):
    pay = "coord once pay --id 7 --at-most-once --"
    assert re.fullmatch(r"Error: .*at most once.*\n1\n", client_shell.run(f"{pay} false; {pay} echo paid; echo $?"))
    assert re.fullmatch(
        r"Error: a period must be .*'daily'\n", client_shell.run("coord once a --every daily -- echo ran; true")
    )
    assert re.search(r'"lease":[1-9]', client_shell.run("coord put k v --ttl 30m; coord get k -w json"))


def test_a_command_that_was_told_to_stop_is_no_success(client_shell):
    script = 'trap "exit 0" TERM; touch began; while :; do sleep 0.1; done 2>/dev/null'
    stop = "until [ -e began ]; do sleep 0.1; done; kill $!; wait $!; echo $?"
    warning, error, status = client_shell.run(f"coord once stop --every 2d -- sh -c '{script}' & {stop}").splitlines()
    assert re.fullmatch(r"Warning: .*--every 2d.*--cron instead\.", warning)
    assert (error, status) == ("Error: the command received SIGTERM, so this run counts as failed", "143")
    assert "failed, SIGTERM" in client_shell.run("coord runs stop")


def test_the_migration_runs_once(access):
    assert [printed_by(ONCE, access) for _ in range(2)] == ["migrating to v42\n", ""]


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("code", [POOL, ASYNC_POOL, on_trio(ASYNC_POOL)], ids=["threads", "asyncio", "trio"])
def test_the_worker_pool_shares_its_names(code, client_shell, tmp_path):
    (tmp_path / "pool.py").write_text(code)
    client_shell.run("touch a b")
    wait = "until [ $(grep -c ^working {}) -ge {} ]; do sleep 0.1; done".format
    # A shell starts its background jobs with Ctrl-C ignored.
    main = "import runpy, signal; signal.signal(2, signal.default_int_handler); runpy.run_path('pool.py')"
    for host, names in (("a", 8), ("b", 4)):
        client_shell.run(f'{sys.executable} -uc "{main}" >{host} 2>/dev/null & {host}=$!; {wait(host, names)}')
    assert client_shell.run("wc -l <b").strip() == "4"
    client_shell.run(f"kill -INT $a; {wait('b', 8)}; kill -INT $b; wait")
    assert client_shell.run("sort a") == client_shell.run("sort b")
