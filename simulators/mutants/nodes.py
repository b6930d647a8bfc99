"""Bugs planted in a node's actors, its store and its state machine. Each one breaks a safety rule.

The simulator of whole nodes must find them. The Raft core has its own list.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

if TYPE_CHECKING:
    from simulators.nodes.plan import Plan

SECONDS_MAX: Final = 8.0


def _mutant(name: str, rule: str, *patches: tuple[str, str, str], seeds_max: int = 200, setting: str = "") -> Mutant:
    return Mutant(name, rule, tuple(Patch(*patch) for patch in patches), seeds_max, setting=setting)


MUTANTS: Final = (
    _mutant(
        "accept a changed incarnation",
        "S1",
        ("coord.node.identity.hello_check", "    if incarnation != expected and", "    if False and"),
        setting="a_wiped_member_votes",
        seeds_max=5,
    ),
    _mutant(
        "accept any hello in a member's name",
        "S1",
        (
            "coord.node.identity.hello_check",
            "    if responder is not None and responder.boot_id != boot_id and (is_rejoining",
            "    if False and (is_rejoining",
        ),
        (
            "coord.node.peers.links",
            "if isinstance(answer, Welcome) and responder is not None and responder.boot_id == boot_id_of(hello)",
            "if isinstance(answer, Welcome) and hello.member",
        ),
        setting="a_clone_of_a_member_starts_elsewhere",
        seeds_max=5,
    ),
    _mutant(
        "take a message of another sender",
        "S2",
        ("coord.node.peers.links", "        if message.sender != member:\n", "        if False:\n"),
        setting="a_member_impersonates_another",
        seeds_max=5,
    ),
    # A crash at that moment forgets what others rely on. The check at the disks finds it without one.
    _mutant(
        "acknowledge entries before the sync",
        "I7",
        (
            "coord.node.storage.log_writer",
            "        write.messages.extend(messages)\n\n    def hold",
            "        self.send(messages)\n\n    def hold",
        ),
        seeds_max=5,
    ),
    _mutant(
        "let a leader count itself before its own sync",
        "I7",
        (
            "coord.node.writes.consensus",
            "            handlers.to_log(ready.entries, self.raft.state_to_save(), ready.durable_messages)\n",
            "            handlers.to_log(ready.entries, self.raft.state_to_save(), ready.durable_messages)\n"
            "            if ready.entries and self.raft.role is Role.LEADER:\n"
            "                index, term, _ = ready.entries[-1]\n"
            "                self.raft.persisted(term, index, self.raft.state_to_save())\n",
        ),
        seeds_max=5,
    ),
    # The store is ahead of its own log. After a power failure they do not fit together.
    _mutant(
        "flush above the own durable log",
        "S3",
        (
            "coord.node.storage.flusher",
            "durable_index = self.raft_log.persisted_index",
            "durable_index = self._sealed_index",
        ),
        setting="power_fails_while_a_log_lags_behind",
        seeds_max=5,
    ),
    _mutant(
        "release the log before the sync",
        "S4",
        (
            "coord.node.storage.flusher",
            "        _call(self._covered)\n        self._release_log()",
            "        _call(self._covered)\n        self.release_wal(self.store.applied_index)\n"
            "        self._release_log()",
        ),
    ),
    _mutant(
        "trim the overlay before the commit",
        "S7",
        (
            "coord.store.store",
            "        self._job = FlushJob(segments, self.engine, self.reserve)\n",
            "        self._job = FlushJob(segments, self.engine, self.reserve)\n"
            "        self._overlay.trim(segments)\n        self._update_layers()\n",
        ),
        (
            "coord.store.store",
            "        # them either in memory or on disk.\n        self._overlay.trim(segments)\n",
            "",
        ),
    ),
    # Between two flushes, a put remains whose delete is gone. This affects a member that dies then, and a snapshot.
    _mutant(
        "remove the newest records of a key first",
        "S7",
        (
            "coord.mvcc.revisions.compaction",
            "        ordered = sorted(parts.pop(part))\n",
            "        ordered = sorted(parts.pop(part), reverse=True)\n",
        ),
        setting="a_snapshot_is_taken_within_a_compaction",
        seeds_max=20,
    ),
    _mutant(
        "remove records by their place in a revision",
        "S7",
        (
            "coord.mvcc.revisions.compaction",
            "        ordered = sorted(parts.pop(part))\n",
            "        ordered = sorted(parts.pop(part), key=lambda one: one & (1 << _SUB_BITS) - 1)\n",
        ),
        setting="a_member_dies_within_a_compaction",
        seeds_max=20,
    ),
    _mutant(
        "answer a read without ReadIndex",
        "S8",
        ("coord.raft.read_index", "if configuration.has_quorum(answering):", "if True:"),
        setting="stale leaders",
    ),
    _mutant(
        "label a snapshot with what is applied",
        "S6",
        (
            "coord.node.snapshots.sender",
            "        job = self.store.snapshot_job(self.directory)\n",
            "        import coord.store.snapshot.file\n        machine = self.node.node.machine\n"
            "        coord.store.snapshot.file.LABEL = machine.applied_index, machine.applied_term\n"
            "        job = self.store.snapshot_job(self.directory)\n",
        ),
        (
            "coord.store.snapshot.file",
            "        index, term = view.applied\n",
            "        index, term = max(view.applied, LABEL)\n",
        ),
        (
            "coord.store.snapshot.file",
            "@define\nclass SnapshotEncoder:",
            "LABEL = 0, 0\n\n\n@define\nclass SnapshotEncoder:",
        ),
        setting="installs",
    ),
    _mutant(
        "let a read join a running ReadIndex round",
        "S8",
        (
            "coord.node.reads.reader",
            "            self.waiting.append(read)\n            self.wake()\n",
            "            next(iter(self._rounds.values()), (0, self.waiting))[1].append(read)\n"
            "            self.wake()\n",
        ),
        setting="slow links",
    ),
    # A leader that was cut off has entries that others replace.
    _mutant(
        "match a waiting write by its index alone",
        "S13",
        (
            "coord.node.writes.waiters",
            "        if proposal is not None and (proposal.term != term or proposal.data != data):\n",
            "        if proposal is None:\n",
        ),
        (
            "coord.node.writes.waiters",
            "                if proposal is not None and proposal.term != term:\n",
            "                if False:\n",
        ),
        (
            "coord.node.writes.waiters",
            "self.placed.items() if proposal.term < term]:",
            "self.placed.items() if False]:",
        ),
        setting="partitions",
    ),
    # etcd #14890, jetcd: a write that may have been applied is sent again.
    _mutant(
        "send a forwarded write again",
        "S14",
        (
            "coord.node.writes.forwarder",
            "            self.waiters.lose_sent(_BROKEN)",
            "            for number in list(self.waiters.sent):\n"
            "                list(map(self.submit, self.waiters.take_sent(number).waiters))",
        ),
        setting="broken links",
    ),
    _mutant(
        "resolve a lease's TTL at apply",
        "S15",
        (
            "coord.mvcc.writes.apply",
            "ttl_s = resolved[2]",
            "ttl_s = max(arguments[0], 1)",
        ),
    ),
    # etcd #18667: a member gives its own client another answer than the other members.
    _mutant(
        "apply differently for a waiter",
        "S15",
        (
            "coord.node.writes.applier",
            "machine.finish(index, term)",
            "machine.finish(index, term)\n"
            "        if proposal is not None and index % 50 == 0:\n            self.machine._writer.revision += 1",
        ),
    ),
    # Changes by a restart, or by a compaction at different moments, are not differences of the members' states.
    _mutant(
        "hash leases in the order of their table",
        "S15",
        (
            "coord.mvcc.state_hash",
            "        value = (value + sum([_hash(layout.pack(*row)) for row in found])) % _MODULUS\n",
            "        value = _hash(encode([value, *found]))\n",
        ),
        setting="dead leaders",
    ),
    _mutant(
        "compare hashes across a compaction",
        "S15",
        (
            "coord.node.storage.hash_check",
            "        if self.machine.compact_revision != self._compact_revision:\n",
            "        if False:\n",
        ),
        setting="compactions",
    ),
    _mutant(
        "forget the answers to exactly-once writes",
        "S18",
        ("coord.mvcc.writes.apply", "known = record.lookup(write)", "known = None"),
    ),
    _mutant(
        "renew a lease without ReadIndex",
        "S22",
        (
            "coord.node.dispatch",
            "self.reader.linearizable(request, partial(self._renew,",
            "self.reader.serializable(request, partial(self._renew,",
        ),
        setting="an_isolated_leader_gets_a_renewal",
        seeds_max=5,
    ),
    _mutant(
        "apply an expiry of an earlier term",
        "S22",
        (
            "coord.mvcc.machine",
            "        if proposed_in == term:\n            yield from self._writes.expire(",
            "        if True:\n            yield from self._writes.expire(",
        ),
        setting="an_expiry_of_another_term_comes",
        seeds_max=5,
    ),
    # Such a lease has a checkpoint too. A client that waits for its end learns of the expiry before.
    _mutant(
        "renew a lease whose expiry is proposed",
        "S22",
        (
            "coord.node.dispatch",
            "lessor.is_expiring(ids)",
            "0",
        ),
        (
            "coord.node.leases.lessor",
            "        if self._with_checkpoint.isdisjoint(leases):\n",
            "        if self._with_checkpoint.isdisjoint(leases) or self.is_expiring(leases):\n",
        ),
        setting="many leases",
    ),
    _mutant(
        "let a new leader count less than a lease's time",
        "S23",
        (
            "coord.node.leases.lessor",
            "(remaining_s or ttl_s)",
            "(remaining_s or ttl_s / 8)",
        ),
    ),
    _mutant(
        "give all leases their full time at a leader change",
        "S23",
        (
            "coord.node.leases.lessor",
            "self.machine.lease_remaining_ms(lease) / 1000",
            "0",
        ),
        setting="leaders_change_after_a_holder_died",
        seeds_max=5,
    ),
    _mutant(
        "acknowledge a renewal without clearing its checkpoint",
        "S23",
        (
            "coord.node.dispatch",
            "lessor.clear_checkpoints(ids)",
            "0",
        ),
        setting="a_renewal_comes_late",
        seeds_max=5,
    ),
    _mutant(
        "acknowledge a renewal before its checkpoint is cleared",
        "S23",
        (
            "coord.node.dispatch",
            "lessor.clear_checkpoints(ids)",
            "lessor.clear_checkpoints(ids) and 0",
        ),
        setting="a_renewal_overtakes_a_proposed_checkpoint",
        seeds_max=20,
    ),
    # The checkpoint under way has less time than the renewal that was acknowledged meanwhile.
    _mutant(
        "consider only applied checkpoints",
        "S23",
        (
            "coord.node.leases.lessor",
            "            self._with_checkpoint.update(leases)\n",
            "",
        ),
        (
            "coord.node.leases.lessor",
            "        for lease, remaining_ms in applied.leases_checkpointed:\n",
            "        for lease, remaining_ms in applied.leases_checkpointed:\n"
            "            self._with_checkpoint.add(lease)\n",
        ),
        setting="a_renewal_overtakes_a_proposed_checkpoint",
        seeds_max=20,
    ),
    _mutant(
        "take a checkpoint of an earlier leader",
        "S23",
        (
            "coord.mvcc.machine",
            "        if proposed_in == term:\n            self._writes.checkpoint(",
            "        if True:\n            self._writes.checkpoint(",
        ),
        setting="a_checkpoint_of_another_term_comes",
        seeds_max=5,
    ),
    _mutant(
        "ignore what the client has seen",
        "S29",
        (
            "coord.node.reads.reader",
            "        elif read.min_revision > self.machine.revision:\n            read.deadline",
            "        elif read.min_revision < 0:\n            read.deadline",
        ),
    ),
    _mutant(
        "lose the event that finds a slow client",
        "S30",
        (
            "coord.node.watches.watch_broadcaster",
            "self._make_unsynced(lagging, revision)",
            "self._make_unsynced(lagging, revision + 1)",
        ),
    ),
    _mutant(
        "skip what a snapshot brought",
        "S30",
        (
            "coord.node.watches.watch_broadcaster",
            "                watch.next_revision = max(watch.next_revision, sent_revision + 1)\n",
            "                watch.next_revision = max(watch.next_revision, revision + 1)\n",
        ),
        setting="installs",
    ),
    _mutant(
        "resume a watch inside a revision",
        "S30",
        (
            "coord.node.watches.delivery",
            "                slow = _extended(slow, receivers)\n",
            "                slow = _extended(slow, receivers)\n"
            "                self.send(receivers, revision, 1, self.encode(changes[:1], prev_kv))\n",
        ),
        (
            "coord.node.watches.watch_broadcaster",
            "self._make_unsynced(lagging, revision)",
            "self._make_unsynced(lagging, revision + 1)",
        ),
    ),
    # etcd #15220.
    _mutant(
        "let a progress notification overtake events",
        "S30",
        (
            "coord.node.watches.progress",
            "else self.unsynced.lowest(sink, sent_revision + 1) - 1\n",
            "else sent_revision\n",
        ),
    ),
    _mutant(
        "report the progress of synced watchers to unsynced ones",
        "S30",
        ("coord.node.watches.progress", "self.unsynced.lowest(sink, sent_revision + 1) - 1)\n", "sent_revision)\n"),
    ),
)


PLANS: Final[dict[str, dict[str, Any]]] = {
    "installs": {"faults": ("pause",), "catch_up_entries": 20, "snapshot_count": 10, "watchers": 4},
    "partitions": {"faults": ("isolate", "split", "one way", "slow")},
    "stale leaders": {"faults": ("pause", "isolate"), "tracks": 2, "workers": 6, "holders": 6},
    "broken links": {"faults": ("reset", "crash"), "tracks": 6, "workers": 10},
    "slow links": {"faults": ("slow",), "tracks": 2},
    "dead leaders": {"faults": ("kill", "crash"), "leavers": 3, "workers": 5},
    "compactions": {"faults": ("slow disk",), "compacts": True, "hash_check_interval_s": 0.1},
    "many leases": {"faults": ("slow disk", "slow"), "tracks": 2, "holders": 8, "workers": 1},
}
"""Limits a drawn plan to what the bug needs, so that it is found soon."""


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed of the simulator of whole nodes, or a scenario."""
    from simulators.nodes.scenarios import safety as scenarios
    from simulators.nodes.sim import VACUOUS, run

    try:
        if scenario := scenarios.SCENARIOS.get(setting):
            scenarios.play(scenario, seed, scenarios.SIZES.get(setting, 3))
            return SeedResult(1, "")
        report = run(seed, plan=_plan(seed, setting))
    except Exception as error:
        return SeedResult(0, f"a node failed: {_innermost(error)!r}")
    found = [what for what in report.found if not what.startswith(VACUOUS)]
    return SeedResult(report.lines, found[0] if found else "")


def _plan(seed: int, setting: str) -> Plan:
    """Return a plan for three members, because most rules concern more than one."""
    from simulators.nodes.plan import Plan

    plan = Plan.plain(seed)
    plan.seconds = min(plan.seconds, SECONDS_MAX)
    plan.size = 3
    plan.holders = max(plan.holders, 1)
    if seed % 2:
        plan.options["catch_up_entries"] = 20
    for name, value in PLANS.get(setting, {}).items():
        if hasattr(plan, name):
            setattr(plan, name, value)
        else:
            plan.options[name] = value
    return plan


def _innermost(error: Exception) -> BaseException:
    """To import that of `coord.testing` would load coord before a bug is planted."""
    inner: BaseException = error
    while isinstance(inner, BaseExceptionGroup):
        inner = inner.exceptions[0]
    return inner
