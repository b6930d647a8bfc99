"""A soak: three nodes begin with the last release, and are upgraded. Then they meet all faults, round after round.

A round has its own clients and keys, and is checked when it ends. Once, the cluster is restored from a backup.
"""

from __future__ import annotations

import random
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from attrs import define, field

import coord
from bench.launcher import until
from coord.disk import ReadOnlyDisk
from coord.protocol.features import NEWEST
from coord.store.offline.reader import open_member
from coord.store.snapshot.contents import inspect
from simulators.explain.judge import judge
from simulators.explain.record import SUFFIX
from tests.integration.fault_injector import DISK_COPY, Fault, FaultInjector, shut_down_gracefully
from tests.integration.recorded import run_of
from tests.integration.releases import LAST, unpack
from tests.integration.secured import SecuredCluster

from .apis import APIS, PASSWORD
from .check import RoundChecker
from .clients import WAIT_TIMEOUT_S, Round
from .partial_faults import QUOTA_BYTES, PartialFaults, use_faulty_disk

FAULTS_PER_ROUND = 4
REST_S = 5.0
"""After each fault, besides the time until every API has written again."""
RETRIES = 5
"""Each kind of fault must have had an effect. At the end, those that had none get so many more rounds."""
LEAST_PER_MINUTE = {
    "writes": 6, "transactions": 3, "reads": 10, "events": 30, "renewals": 2, "locks": 0.3, "elections": 0.3,
    "grants": 0.1, "denials": 0.1,
}  # fmt: skip
"""What must succeed by each API, and at least once. An idle machine does ten times as much."""
LEAST_BY_API = {("coord", "imports"): 0.1, ("grpc", "retries"): 0.2, ("json", "retries"): 0.2}


@define(eq=False)
class SoakCluster(SecuredCluster):
    """A secured cluster with an archive, and with users besides root."""

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        for node in self.nodes.values():
            node.flags += (
                f"--archive-dir={self.directory / 'archive'}", "--snapshot-count=500", "--corrupt-check-time=30s",
                "--auth-token-ttl=60s", "--log-level=info", f"--quota-backend-bytes={QUOTA_BYTES}",
            )  # fmt: skip

    def root(self) -> coord.BlockingClient:
        return coord.connect_sync(self.endpoints, timeout=WAIT_TIMEOUT_S, **self.access)

    def add_users(self) -> None:
        with self.root() as root:
            for name in ("app", "guest"):
                root.user_add(name, PASSWORD)
                root.role_add(name)
                root.user_grant(name, name)
            root.role_grant("app", "readwrite", "soak/", prefix=True)

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run the `coord` command as root."""
        flags = map("--{}={}".format, ("cacert", "cert", "key", "user", "password"), self.credentials)
        command = [sys.executable, "-m", "coord", *words, f"--endpoints={self.endpoints}", *flags]
        timeouts = ["--command-timeout=60s", "--dial-timeout=60s"]
        return subprocess.run(
            [*command, *timeouts], capture_output=True, text=True, check=False, timeout=WAIT_TIMEOUT_S
        )


@define(eq=False)
class Soak:
    """The rounds, and what they have done."""

    cluster: SoakCluster
    seed: int
    injector: FaultInjector
    checker: RoundChecker
    began: float = field(factory=time.monotonic)
    rounds: int = 0
    done: Counter[tuple[str, str]] = field(factory=Counter)
    backups: list[tuple[int, int]] = field(factory=list)
    """The revision and the number of keys of each backup of this round."""
    round: Round = field(init=False)
    partial_faults: PartialFaults = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.partial_faults = PartialFaults(self.injector, lambda: self.round, self.cluster.root)

    @property
    def faults(self) -> tuple[Fault, ...]:
        return *self.injector.faults, *self.partial_faults.faults

    @property
    def without_effect(self) -> list[Fault]:
        return [fault for fault in self.faults if not self.injector.fired[fault.__name__]]

    @property
    def minutes(self) -> float:
        return (time.monotonic() - self.began) / 60

    @property
    def backup_file(self) -> Path:
        return self.cluster.directory / "backup.snapshot"

    def say(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')} SEED={self.seed}, minute {self.minutes:.1f}: {text}", flush=True)

    def run(self, minutes: float) -> None:
        self.upgrade()
        is_restored = False
        waiting: list[Fault] = []
        while self.minutes < minutes or not is_restored:
            # It comes before a round, so that the restored cluster is checked too.
            is_restored = is_restored or (self.minutes >= minutes / 2 and self.restore())
            waiting = waiting or self.injector.randomness.sample(self.faults, len(self.faults))
            self.play_faults(waiting[:FAULTS_PER_ROUND])
            del waiting[:FAULTS_PER_ROUND]
        for _ in range(len(self.faults) // FAULTS_PER_ROUND + RETRIES):
            if left := self.without_effect:
                self.play_faults(left[:FAULTS_PER_ROUND])
        self.check_counts(minutes)

    def play_faults(self, faults: Sequence[Fault]) -> None:
        steps = [partial(self.injector.inject, fault) for fault in faults]
        self.play(steps, fills_store=self.partial_faults.full_store in faults)

    def upgrade(self) -> None:
        """Replace one node after the other, with a fault after each."""
        injector = self.injector
        randomness = self.injector.randomness
        faults = randomness.sample((injector.kill, injector.pause, injector.isolate, injector.one_way), 2)
        first, second, third = (
            partial(self.replace, name) for name in randomness.sample(sorted(self.cluster.nodes), 3)
        )
        steps = [
            first,
            partial(injector.inject, faults[0]),
            second,
            partial(injector.inject, faults[1]),
            third,
            self.finish,
        ]
        self.play(steps)

    def replace(self, name: str) -> str:
        node = self.cluster[name]
        if self.injector.randomness.random() < 0.5:
            node.kill()
        else:
            shut_down_gracefully(node)
        use_faulty_disk(node)
        node.start()
        return f"upgrade {name}"

    def finish(self) -> str:
        with self.cluster.root() as root:
            until(
                lambda: self.cluster.command("upgrade", "finish").returncode == 0,
                WAIT_TIMEOUT_S,
                "the end of the upgrade",
            )
            until(lambda: root.status().cluster_version == NEWEST, WAIT_TIMEOUT_S, "the new cluster version")
        self.injector.fired["upgrade"] += 1
        return "finish the upgrade"

    def play(self, steps: Sequence[Callable[[], str]], *, fills_store: bool = False) -> None:
        """Run a round with these faults, and check it."""
        self.rounds += 1
        randomness = random.Random(f"{self.seed} {self.rounds}")
        with self.cluster.root() as root:
            root.delete("soak/", prefix=True)
            revision = root.put("round", b"%d" % self.rounds)
            root.compact(revision)
            if fills_store:
                revision = self.partial_faults.fill_history()
        round_ = self.round = Round(self.cluster, self.rounds, revision, randomness)
        with round_.running():
            round_.wait_for("writes")
            backup_at = randomness.randrange(len(steps))
            for number, step in enumerate(steps):
                with self.backing_up(round_, is_due=number == backup_at):
                    self.say(step())
                round_.wait_for("writes")
                time.sleep(REST_S)
        self.check(round_)

    @contextmanager
    def backing_up(self, round_: Round, *, is_due: bool) -> Iterator[None]:
        """Make a backup during the block. If its fault breaks the backup, make another after it."""
        if not is_due:
            yield
            return
        seen = max(one.revision for one in round_.history.operations)
        with ThreadPoolExecutor(1) as thread:
            saving = thread.submit(self.save)
            yield
        revision, keys = saving.result() or until(self.save, WAIT_TIMEOUT_S, "a backup")
        assert revision >= seen, f"a backup has revision {revision}, after a client saw {seen}"
        self.backups.append((revision, keys))

    def save(self) -> tuple[int, int] | None:
        """Return the revision and the number of keys of a new backup, or None if it fails."""
        self.backup_file.unlink(missing_ok=True)
        saved = self.cluster.command("snapshot", "save", str(self.backup_file))
        assert "Traceback" not in saved.stderr, saved.stderr
        if saved.returncode:
            return None
        with self.backup_file.open("rb") as file:
            contents = inspect(file.read, file.name)
        return contents.meta.revision, contents.keys

    def check(self, round_: Round) -> None:
        self.cluster.check_agreement()
        with self.cluster.root() as root:
            until(lambda: not root.leases() or time.sleep(0.5), WAIT_TIMEOUT_S, "the end of all leases")
            assert not root.alarms().alarms
            last_index = root.status().raft_applied_index
        found = self.checker.check(round_, last_index)
        for revision, keys in self.backups:
            if keys != len(self.checker.model.past[revision]):
                found.append(f"a backup has {keys} keys at revision {revision}, unlike the model")
        for path in self.cluster.directory.glob("n*/*.log"):
            if "Traceback" in path.read_text():
                found.append(f"{path} has a traceback")
        operations = round_.history.operations
        if found:
            (self.cluster.directory / "history.txt").write_text("\n".join(map(str, operations)))
            raise AssertionError(f"{len(found)} faults in round {self.rounds}:\n" + "\n".join(found[:10]))
        self.injector.fired["backup"] += len(self.backups)
        self.backups.clear()
        self.done += round_.done
        answered = sum(one.is_done for one in operations)
        self.say(
            f"round {self.rounds} is right: {answered} of {len(operations)} calls done, {len(round_.holdings)} owners"
        )

    def restore(self) -> bool:
        """Go on with a cluster that is restored from a backup. Return False if a late write has come in between."""
        if until(self.save, WAIT_TIMEOUT_S, "a backup")[0] != self.checker.model.revision:
            return False
        first, *others = self.cluster.nodes.values()
        for node in (first, *others):
            node.kill()
            shutil.rmtree(node.data)
            node.is_wipe_planned = True
            shutil.rmtree(node.directory / DISK_COPY, ignore_errors=True)
        flags = (f"--name={first.name}", f"--data-dir={first.data}", f"--initial-advertise-peer-urls={first.peer_url}")
        restored = self.cluster.command("snapshot", "restore", str(self.backup_file), *flags, first.flags[0])
        assert restored.returncode == 0, restored.stderr
        with open_member(ReadOnlyDisk(), first.data) as stored:
            self.checker.restore(stored.machine.revision)
        first.start()
        self.cluster.start()
        with self.cluster.root() as root:
            until(lambda: not any(one.is_learner for one in root.member_list().members), WAIT_TIMEOUT_S, "three voters")
            assert [list(pair) for pair in root.range("", prefix=True)] == sorted(self.checker.model.now.values())
        self.injector.fired["restore"] += 1
        self.say("restore")
        return True

    def check_counts(self, minutes: float) -> None:
        """A soak in which little has happened shows nothing."""
        fired = self.injector.fired
        self.say("faults: " + ", ".join(f"{count} {kind}" for kind, count in sorted(fired.items())))
        for api in APIS:
            done = [f"{count} {kind}" for (name, kind), count in sorted(self.done.items()) if name == api.name and kind]
            self.say(f"{api.name}: {', '.join(done)}")
        self.say(f"the search for an order gave up on {self.checker.undecided} keys")
        assert not self.without_effect, (
            f"these faults had no effect: {[fault.__name__ for fault in self.without_effect]}"
        )
        wanted = {(api.name, kind): least for api in APIS for kind, least in LEAST_PER_MINUTE.items()}
        rare = [key for key, least in (wanted | LEAST_BY_API).items() if self.done[key] < max(1, least * minutes)]
        assert not rare, f"too few operations have succeeded: {rare}"


def soak(directory: Path, seed: int, minutes: float) -> None:
    """Run for at least so many minutes. Raises `AssertionError`."""
    before = unpack(LAST, directory / "before")
    cluster = SoakCluster(directory, has_proxies=True)
    try:
        for node in cluster.nodes.values():
            before.put_on(node)
        cluster.start()
        cluster.add_users()
        Soak(cluster, seed, FaultInjector(cluster, random.Random(seed)), RoundChecker(directory / "archive")).run(
            minutes
        )
        run = run_of(cluster.nodes.values())
        run.save(directory / f"explain{SUFFIX}")
        verdict = judge(run)
        print(f"coord explain: {verdict}", *verdict.missed, sep="\n")
        assert not verdict.invented, "\n".join(verdict.invented)
    except BaseException as failure:
        failure.add_note(f"SEED={seed}. The nodes' logs, data and archives are in {directory}")
        raise
    finally:
        cluster.cleanup()
