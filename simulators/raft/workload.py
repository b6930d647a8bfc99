"""The work of the members during the faults: entries, reads, and changes of the members."""

from __future__ import annotations

from random import Random

from attrs import define, evolve, field

from coord.raft.types import Configuration
from coord.types import Role
from simulators.raft.cluster import Cluster
from simulators.raft.host import Host
from simulators.raft.invariants import CLUSTER, is_quorum

_HOSTS_MAX = 10
_READS_MAX = 6


@define(eq=False)
class Workload:
    """Makes random requests. It plays the leader's part in changes of members, like a node (S12)."""

    cluster: Cluster
    randomness: Random = field(init=False)
    proposals: int = 0
    changes: int = 0

    def __attrs_post_init__(self) -> None:
        self.randomness = Random(self.cluster.options.seed ^ 0x30AD)
        self.cluster.handlers["work"] = self._work
        self.cluster.push(0, "work", None)

    def _work(self, _: None, __: None) -> None:
        cluster = self.cluster
        randomness = self.randomness
        cluster.push(1 + randomness.randrange(2 * cluster.options.work_interval_us), "work", None)
        live = [host for host in cluster.live() if host.member not in cluster.parked]
        if not live:
            return
        host = randomness.choice(live)
        drawn = randomness.random()
        if drawn < 0.25:
            if len(host.reads) + len(host.lost_reads) < _READS_MAX:
                host.read()
            return
        # This includes a deposed leader that does not know it yet. Its entries will be replaced.
        leaders = [other for other in live if other.lead_term and other.raft and other.raft.role is Role.LEADER]
        leader = host if drawn < 0.3 or not leaders else randomness.choice(leaders)
        assert leader.raft is not None
        if leader.raft.role is Role.LEADER and self._change(leader):
            return
        count = 1 + randomness.randrange(5) if randomness.random() < 0.1 else 1
        for _number in range(count):
            self.propose(leader)

    def propose(self, host: Host) -> tuple[int, int] | None:
        """Propose an entry. A client waits for it at all members, at the leader, or at another member."""
        self.proposals += 1
        others = sorted(host.raft.configuration.members) if host.raft is not None else []
        awaited_by = self.randomness.choice((None, host.member, self.randomness.choice([*others, host.member])))
        return host.propose(b"%d" % self.proposals + b"." * self.randomness.choice((0, 0, 10, 100)), awaited_by)

    def _change(self, leader: Host) -> bool:
        """Change the configuration if it is time. Return True if something was proposed."""
        cluster = self.cluster
        image = leader.image
        old = image.configuration
        has_members = "members" in cluster.options.faults
        if cluster.options.absent and not image.has_cluster:
            blank = old.voters - leader.met - {leader.member}
            if not self.is_viable(evolve(old, blank=blank)):
                return False
            data = cluster.ledger.add_configuration(evolve(old, blank=blank), CLUSTER)
            return leader.propose_configuration(data) is not None
        if old.is_joint and self.randomness.random() < 0.2:
            return self.propose_if_viable(leader, evolve(old, outgoing=frozenset()))
        if self.randomness.random() < 0.2:
            known = sorted(
                member
                for member in old.blank & leader.met
                if cluster.hosts[member].raft is not None and (leader.member, member) not in cluster.refused
            )
            if known:
                return self.propose_if_viable(leader, evolve(old, blank=old.blank - {known[0]}))
        if has_members and not old.is_joint and self.randomness.random() < 0.05:
            new = self._draw(old)
            return new is not None and self.propose_if_viable(leader, new)
        return False

    def propose_if_viable(self, leader: Host, new: Configuration) -> bool:
        """Propose a configuration that keeps a quorum possible. New members start at the proposal."""
        cluster = self.cluster
        old = leader.image.configuration
        if not self.is_viable(new):
            return False
        if leader.member not in new.voters | new.outgoing and not is_quorum(old, cluster.able() - {leader.member}):
            # The remaining member might never learn of the commit, and need the vote of a member that is gone. etcd's
            # raft documents this. A node hands over first.
            assert leader.raft is not None
            leader.raft.transfer()
            leader.pump()
            return False
        proposed = leader.propose_configuration(cluster.ledger.add_configuration(new))
        if proposed is None:
            return False
        self.changes += 1
        for member in sorted((new.voters | new.learners) - cluster.hosts.keys()):
            # S1: it joins blank. Another member tells it who the voters are.
            initial = evolve(old, learners=old.learners | {member}, blank=old.blank | {member})
            cluster.start(cluster.add_host(member, initial))
        return True

    def is_viable(self, configuration: Configuration) -> bool:
        """Return True if the members that can return, and know that they are not blank, are a quorum."""
        return is_quorum(configuration, self.cluster.able())

    def _draw(self, old: Configuration) -> Configuration | None:
        """Return a valid next configuration: one voter more or less, or a joint one with up to two of each."""
        randomness = self.randomness
        hosts = self.cluster.hosts
        fresh = max(hosts) + 1
        drawn = randomness.random()
        learners = sorted(old.learners)
        if drawn < 0.3 and len(hosts) < _HOSTS_MAX:
            return evolve(old, learners=old.learners | {fresh}, blank=old.blank | {fresh})
        if drawn < 0.5 and learners:
            member = randomness.choice(learners)
            return evolve(old, voters=old.voters | {member}, learners=old.learners - {member})
        if drawn < 0.55 and learners:
            member = randomness.choice(learners)
            return evolve(old, learners=old.learners - {member}, blank=old.blank - {member})
        if drawn < 0.75 and len(old.voters) > 1:
            member = randomness.choice(sorted(old.voters))
            return evolve(old, voters=old.voters - {member}, blank=old.blank - {member})
        comers = set(learners[: randomness.randrange(3)])
        leavers = set(randomness.sample(sorted(old.voters), min(randomness.randrange(3), len(old.voters))))
        voters = (old.voters | comers) - leavers
        if not voters or voters == old.voters:
            return None
        # Blank members that only the old configuration has stay blank until the joint configuration ends.
        return evolve(old, voters=voters, learners=old.learners - comers, outgoing=old.voters)
