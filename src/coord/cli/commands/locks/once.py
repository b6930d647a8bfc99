"""`coord once`: many hosts call it, but only one runs the command, once for each period or id."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final, cast

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, duration_value, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.guarded_command import Stopped, default_fence_of, run_guarded
from coord.cli.guardian.launcher import GuardianFailed, check_executable
from coord.cli.signals import TTL, Interrupted, interrupted_waiting, interruptible, ttl_of
from coord.cli.stdio import show_message
from coord.cli.waiting import holding
from coord.client.recipes.jobs.caller import NOT_STARTED, AlreadyDone, Caller, caller_of, class_name, job_of
from coord.client.recipes.jobs.periods import Every
from coord.client.recipes.jobs.run import BlockingRun
from coord.client.recipes.lock.lock import AcquirableLock
from coord.client.recipes.session import BlockingSession
from coord.client.recipes.work import TimeLimitExceeded, Work
from coord.command_base.errors import CommandError, bad_arguments

_USAGE: Final = "<name> (--cron EXPRESSION | --every PERIOD | --id ID) -- command [arguments]"
_TIMED_OUT: Final = 124
"""The exit status when the command exceeds `--time-limit`. It is the same as that of timeout(1)."""


def _once(line: Parsed, settings: Settings) -> None:
    if len(line.words) < 2 or line.after_dashes not in (None, len(line.words) - 1):
        raise bad_arguments("once needs one job name, followed by -- and the command to run", f"coord once {_USAGE}")
    if sum(flag in line.given for flag in ("cron", "every", "id")) != 1:
        raise bad_arguments("once needs exactly one of --cron, --every and --id", f"coord once {_USAGE}")
    name, *command = line.words
    every = line.given.get("every")
    cron = line.given.get("cron")
    timezone = line.given.get("timezone")
    within = line.given.get("start-within")
    with cluster_errors():
        job = job_of(name, every, line.given.get("id"), line.on("at-most-once"), time.time, cron, timezone, within)
    if isinstance(job.schedule, Every) and not job.schedule.can_match_cron:
        show_message(
            f"Warning: no crontab schedule lines up with the periods of --every {every}. If cron starts this command "
            "twice in one period, the second run is skipped: pass the crontab line's own schedule with --cron "
            "instead."
        )
    ttl_s = ttl_of(line)
    wait_s = line.seconds("wait") if "wait" in line.given else job.default_wait_s
    limit_s = line.seconds("time-limit") if "time-limit" in line.given else None
    if limit_s is not None and limit_s <= 0:
        raise bad_arguments("--time-limit must be longer than 0s: leave it out for no limit", f"coord once {_USAGE}")
    check_executable(command)

    def begin(session: BlockingSession, left_s: float | None) -> AcquirableLock[BlockingRun]:
        return session._work_context(BlockingRun, caller_of(session._holder.lease_deadline, job, _describe), left_s)

    # The `signals` stack keeps the signal forwarding in place until the client has closed. Otherwise a signal just
    # after the command's exit could prevent its success from being recorded.
    with interruptible(), ExitStack() as signals, settings.client(exactly_once=True, is_lasting=True) as client:
        try:
            with holding(client, ttl_s, begin, wait_s) as (session, run), _time_limit(run, limit_s) as stop_timer:
                os.environ["COORD_ONCE_ID"] = run.id
                try:
                    ended = run_guarded(
                        command,
                        session,
                        run,
                        awaits_leftovers=True,
                        default_fence=default_fence_of(run),
                        signals=signals,
                        on_failure=stop_timer,
                    )
                except GuardianFailed:
                    # The command has not run, so the next caller may run it, even with `--at-most-once`.
                    cast("Caller", run._held.contender).withdraw()
                    raise
                if ended.stop_signal:
                    raise Stopped("the command", ended.stop_signal)
        except AlreadyDone:
            pass  # another caller did the run, or this one is late; print nothing, because cron mails all output
        except Interrupted:
            raise interrupted_waiting() from None


@contextmanager
def _time_limit(run: BlockingRun, limit_s: float | None) -> Iterator[Callable[[], None]]:
    """Enforce `--time-limit`: fail the job's run once `limit_s` has passed.

    The helper process that supervises the user's command then kills it, as it does when the lock is lost. Yields a
    callback that cancels the timer, to be called when the command fails. The processes that a failed command leaves
    behind have their own timeouts, and the run should keep the command's status.
    """
    if limit_s is None:
        yield lambda: None
        return
    error = TimeLimitExceeded(limit_s)
    passed = threading.Event()

    def end() -> None:
        passed.set()
        cast("Work", run._held.contender).note_outcome(error)
        run._held.end(str(error))

    timer = threading.Timer(min(limit_s, threading.TIMEOUT_MAX), end)
    timer.start()
    try:
        yield timer.cancel
    finally:
        timer.cancel()
        timer.join()
        if passed.is_set():
            raise CommandError(f"the command has failed: {error}", status=_TIMED_OUT)


def _describe(error: BaseException) -> str:
    if isinstance(error, Stopped):
        return error.signal_name
    if isinstance(error, GuardianFailed):
        return NOT_STARTED
    return f"exit status {error.status}" if isinstance(error, CommandError) else class_name(error)


once = Command(
    "once",
    _once,
    usage=_USAGE,
    means={"name": "job"},
    has_command=True,
    text="""
    Run a command on only one of several hosts, once per period or id.

    The other callers wait until the command has succeeded, and then exit with 0, as do later callers. If the command
    fails, its caller exits with its status. The next caller then runs the command, as it does if the running host dies.
    After a crash between the command's exit and the recording of its success, the command runs again. A period or id
    whose record the job may no longer have is refused with status 1.

    A run has succeeded once the command has exited with 0, and all its other processes, except daemons, have ended by
    themselves. After a stop signal to 'coord once' or to its whole service, the run counts as failed, whatever the
    command's exit status.

    The job stores its time zone and its schedule. A changed schedule takes effect at its next scheduled time. A call
    that is skipped for that reason, or because it matches no scheduled time, prints a message and exits with 0.

    Runs of the same job never overlap. The command is supervised as with 'coord lock', with the fencing token in
    COORD_LOCK_REV. Its writes to coord are fenced, except with --at-most-once. COORD_ONCE_ID has the id or the start of
    the period. 'coord runs' shows the last runs.
    """,
    examples="""
    coord once report --every 1h -- ./report.sh     # in the crontab of every host
    coord once backup --cron '0 3 */2 * *' --timezone Europe/Berlin -- ./backup.sh
    coord once migrate --id v42 -- ./migrate.sh     # in the start script of every replica
    """,
    flags=(
        Flag("cron", "Run once for each time that this cron expression schedules.", "", text_value, "EXPRESSION"),
        Flag(
            "every",
            "Run once in each period of this length, such as 15m, 1h or 1d, by this host's clock.",
            "",
            text_value,
            "PERIOD",
        ),
        Flag(
            "timezone",
            "Time zone of the schedule. The default is the zone that the job has stored, or this host's for a new job.",
            "",
            text_value,
            "ZONE",
        ),
        Flag("id", "Run only once for this id, such as the version of a migration.", "", text_value, "ID"),
        Flag(
            "start-within",
            "Begin no run, not even a retry, later than this after its scheduled time. A late caller exits with 0.",
            "",
            text_value,
            "DURATION",
        ),
        Flag(
            "at-most-once",
            "Never repeat a run that has started, even if it failed. Later callers exit with 1 if it has not "
            "succeeded.",
        ),
        Flag(
            "time-limit",
            "Terminate the command if it, or a process that it leaves behind, runs longer than this. The exit status "
            "is then 124.",
            "",
            duration_value,
            "DURATION",
        ),
        TTL,
        Flag(
            "wait",
            "How long to wait for the cluster and for other runs of the job. The default is ten periods, or one day "
            "with --id.",
            "",
            duration_value,
            "DURATION",
        ),
    ),
)
