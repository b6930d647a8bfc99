"""Starts the clients that a plan asks for. Their files are in `workloads/`.

Every run has clients that write, read, watch and hold leases (`clients.py`). Each feature adds its own:

- `users` (`auth.py`): Root adds users, enables authentication, changes permissions and passwords, and removes all
  again. Clients log in. One tries old and empty passwords.
- `etcd` (`etcd_connection.py`, `grpc.py`): Half of the clients speak gRPC to the real gateway.
- `locks` (`contenders.py`): etcd's `Lock` and `Campaign` contend with coord's real client for the same names. Calls are
  given up, arrive late, and are repeated elsewhere.
- `copies` (`copies.py`): Locks, read-write locks, a semaphore and etcd's `Campaign` share one name. A script puts,
  copies and imports their keys. In every third seed, the rows of leases have no room for notes.
- `counters` (`counters.py`): Two clients add to three counters, alone and in transactions, at any cluster version. They
  also delete them, give them leases, and write values that make an add fail.
- `past` (`past.py`): Clients read histories and diffs, and revert keys while others write them.
- `imports` (`imports.py`): Parts arrive in any order, clients die, and commits race with the end of their lease.
- `restore` (`restores.py`): Members keep archives, and a client fetches backups. Then all members die. The operator
  restores a backup, alone or with the archives to their end, a revision or a time, or runs `recover`. The clients run
  on.
- `releases` (`upgrades/releases.py`): Members start and join with older releases, while the cluster version rises and
  falls.
- `quotas` (`quotas.py`): Root sets and removes small, nested quotas on the keys of all clients. A count takes many
  steps, and allowances run out.
- `limits` (`limits.py`): Root changes the limits of users. Deletes overtake delayed puts, and one user tries to end the
  sessions of another.
- `slices` (`slices.py`): Each integer constant with `SLICE` in its name becomes tiny. Clients make calls on many keys.

Restores and `recover` run their real code on LMDB, in a temporary directory (`data_dirs.py`). No other fault is
injected until the new cluster has all its voters.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count

import trio
from attrs import define, field

from coord.mvcc.auth.store import ROOT
from coord.testing.cluster import Cluster, Member
from coord.testing.deterministic import fork
from coord.testing.sim.network import HTTP2
from coord.testing.sim.node import client_url
from coord.transport.link import CLIENT_PING_TIMEOUTS
from simulators.nodes.plan import Plan
from simulators.nodes.restores import Backup, back_up
from simulators.nodes.workloads import clients
from simulators.nodes.workloads.auth import GUESSED, LIMITED, TRUSTED, guess_passwords, manage_users
from simulators.nodes.workloads.clients import Caller, World
from simulators.nodes.workloads.contenders import contend_by_etcd, contend_by_recipe
from simulators.nodes.workloads.copies import campaign_with_one_lease, hold_any_kind, write_keys_of_locks
from simulators.nodes.workloads.counters import add_to_counters
from simulators.nodes.workloads.etcd_connection import EtcdConnection
from simulators.nodes.workloads.grpc import Channel
from simulators.nodes.workloads.holders import list_and_break
from simulators.nodes.workloads.imports import ImportAttempt, import_often
from simulators.nodes.workloads.limits import change_limits, take_sessions, write_in_bursts
from simulators.nodes.workloads.past import PastRead, revert_often
from simulators.nodes.workloads.quotas import change_quotas, put_in_runs, recount


@define(eq=False)
class Workload:
    """The clients of a run. `links` is for the tasks that read their gRPC connections."""

    plan: Plan
    cluster: Cluster
    world: World
    links: trio.Nursery
    attempts: list[ImportAttempt] = field(factory=list)
    backups: list[Backup] = field(factory=list)
    past_reads: list[PastRead] = field(factory=list)
    _numbers: count[int] = field(factory=count)

    def start(self, nursery: trio.Nursery) -> None:
        """Start all clients. They stop when the run ends."""
        plan = self.plan
        cluster = self.cluster

        def start(body: Callable[..., Awaitable[None]], user: str, *arguments: object, is_etcd: bool = False) -> None:
            nursery.start_soon(body, self.caller(body.__name__, user, is_etcd=is_etcd), *arguments)

        watchers = [clients.watch_everything] + [clients.watch] * (plan.watchers - 1)
        bodies = [clients.work] * plan.workers + watchers + [clients.hold_leases] * plan.holders
        bodies += [clients.compact] * plan.compacts + [clients.leave_leases] * plan.leavers
        bodies += [clients.work_widely] * 2 * ("slices" in plan.features)
        for place, body in enumerate(bodies):
            # The first of each kind gets much done, so that there is something to check.
            is_limited = body in bodies[:place] and self._draws("users")
            user = ROOT if body is clients.compact else LIMITED if is_limited else TRUSTED
            start(body, user, is_etcd=self._draws("etcd"))
        if "users" in plan.features:
            etcd = self.caller("manage_users", ROOT, is_etcd=True)
            start(manage_users, ROOT, etcd, cluster, plan.version if "releases" in plan.features else 0, plan.has_keys)
            start(guess_passwords, GUESSED, is_etcd=self._draws("etcd"))
            start(clients.watch, LIMITED, is_etcd=self._draws("etcd"))
        if "locks" in plan.features:
            for _ in range(2):
                start(contend_by_etcd, TRUSTED, plan.lock_names, is_etcd=True)
                start(contend_by_recipe, ROOT, cluster, plan.lock_names)
            start(list_and_break, ROOT, cluster)
        if "imports" in plan.features:
            start(import_often, ROOT if self._draws("users") else TRUSTED, self.attempts)
        if "restore" in plan.features:
            start(back_up, ROOT, cluster, self.backups)
        for _ in range(2 * ("past" in plan.features)):
            start(revert_often, ROOT, self.past_reads)
        if "quotas" in plan.features:
            start(change_quotas, ROOT, cluster)
            start(put_in_runs, ROOT, cluster)
            start(recount, ROOT, cluster)
        if "limits" in plan.features:
            start(change_limits, ROOT)
            start(write_in_bursts, TRUSTED, cluster)
            start(take_sessions, LIMITED, cluster, is_etcd=self._draws("etcd"))
        if "copies" in plan.features:
            for _ in range(2):
                start(hold_any_kind, ROOT, cluster)
            start(campaign_with_one_lease, ROOT, is_etcd=True)
            start(write_keys_of_locks, ROOT)
        if "counters" in plan.features:
            start(add_to_counters, TRUSTED)
            start(add_to_counters, LIMITED)

    def caller(self, name: str, user: str, *, is_etcd: bool) -> Caller:
        """Return a new client. It has a user only if the plan has users."""
        user = user if "users" in self.plan.features else ""
        dial = partial(dial_etcd, self.cluster, self.links) if is_etcd else None
        return Caller(f"{name}{next(self._numbers)}", self.world, fork(self.world.randomness), user, dial)

    def _draws(self, feature: str) -> bool:
        return feature in self.plan.features and self.world.randomness.random() < 0.5


def dial_etcd(cluster: Cluster, links: trio.Nursery, caller: Caller, member: Member) -> EtcdConnection:
    """Return a connection to a member's etcd gateway."""
    endpoint = cluster.network.endpoint(caller.name, HTTP2, CLIENT_PING_TIMEOUTS)
    channel = Channel(endpoint, client_url(member.name), caller.randomness.choice((300, 65_535, 65_535)))
    links.start_soon(channel.run)
    return EtcdConnection(member, channel)
