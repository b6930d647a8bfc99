"""Checks a hello and its answer: which members may talk to each other (S1, S2). Pure; `Peers` acts on the result.

A member with a wiped disk has forgotten its votes and acknowledgements, and could give them again. It is refused until
it was removed and added again. A rolled-back member is refused until it has rejoined, a clone for good.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from attrs import evolve, frozen

from coord.protocol.entries import Member
from coord.protocol.features import RELEASES
from coord.protocol.peer.hello import Claimant, Hello, Purpose, Refusal, RefusalCode, Welcome
from coord.protocol.peer.rollback_evidence import EntryId, RollbackEvidence
from coord.protocol.release import FIRST, Release, numbers_of

BootId = tuple[int, int, int]
"""`(incarnation, boot, nonce)`: one start of one data directory."""

ROLLBACK_CODES = {RefusalCode.OLD_BOOT, RefusalCode.LOST_ENTRIES, RefusalCode.RETURNING}
_DISK_CODES = {*ROLLBACK_CODES, RefusalCode.OTHER_INCARNATION}
_REMEDY = (
    "remove it with 'coord member remove {0:x}', move its --data-dir aside, and add it again with "
    "'coord member add'. After 'coord init', use 'coord invite --replace' instead. "
    "If a majority have lost their data, use 'coord recover' on a member that still has its data"
)
_REJOINS = "it recovers by itself once the other members have a leader"
_CANNOT_REJOIN = (
    "it cannot come back by itself: if its release of coord is older than the others', start it with theirs; else {}"
)
RESTORED_BOOTSTRAP_ID: Final = 1
"""That of members which found a cluster on a backup. Their member ids show whether it is the same one."""


@frozen
class LocalView:
    """What this node knows of itself and of the other members when a hello comes.

    `bootstrap_id` is 0 if this node joined an existing cluster. `cluster_id` is 0 while it has no cluster, and
    `member_id` is 0 until it has an id. `members` are the applied ones; before there are any, they come from the
    flags or from other members. `peers` are the boot ids on this node's disk.

    No field has a default, because a forgotten one would turn a check off.
    """

    cluster_id: int
    bootstrap_id: int
    member_id: int
    incarnation: int
    boot: int
    nonce: int
    members: Mapping[int, Member]
    outgoing: frozenset[int]
    removed: frozenset[int]
    peers: Mapping[int, BootId]
    leader_id: int
    acknowledged: Mapping[int, EntryId]
    """By member: the last committed entry that it was known to have acknowledged when this view was made."""
    evidence: RollbackEvidence | None
    rolled_back: Mapping[int, tuple[int, ...]]
    """By member: the incarnations whose disks are known to have been rolled back."""
    went_on_without: Callable[[int, int], bool]
    """Returns whether the log here has later terms, but not the entry `(term, index)`."""
    cluster_version: int
    release: Release
    has_majority_without: Callable[[int], bool]
    """False if the cluster could never publish that member again, because too few others remember what was decided."""
    counts_rolled_back: bool
    """True if rolled-back members are accepted before they are published again (S35)."""
    applied_index: int
    """The last applied entry, which `members` already reflect."""


@frozen
class Introduction:
    """A member that said hello and was accepted."""

    member: int
    incarnation: int
    boot: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    last_index: int
    release: Release = FIRST
    evidence: RollbackEvidence | None = None


@frozen
class Responder:
    """The process that answers at a member's registered peer URLs."""

    url: str
    boot_id: BootId
    evidence: RollbackEvidence | None = None


def boot_id_of(hello: Hello) -> BootId:
    """Return which start of which data directory says hello."""
    return hello.incarnation, hello.boot, hello.nonce


def introduction_of(hello: Hello) -> Introduction:
    """Return what the node needs to know of an accepted hello."""
    who = hello.member, hello.incarnation, hello.boot, hello.name, hello.peer_urls, hello.client_urls
    return Introduction(*who, hello.last_index, hello.release, hello.evidence)


def bootstrap_id(token: str, initial_cluster: Sequence[tuple[str, Sequence[str]]]) -> int:
    """Return a hash of token, names and peer URLs. It is equal if two nodes were given the same flags (S1).

    The order of the members and of their URLs does not matter. The hash is never 0.
    """
    digest = hashlib.sha256()
    texts = [token]
    for name, urls in sorted((name, sorted(urls)) for name, urls in initial_cluster):
        texts += (name, str(len(urls)), *urls)
    for text in texts:
        encoded = text.encode()
        digest.update(len(encoded).to_bytes(4, "big") + encoded)
    return int.from_bytes(digest.digest()[:8], "big") or 1


def check_hello(hello: Hello, local: LocalView, responder: Responder | None = None) -> Welcome | Refusal:
    """Return the answer to a hello. `responder` is who answers at the dialer's registered address, if that was asked.

    If the dialer is that responder, the caller makes its identity durable before it sends a welcome (S1).
    """
    your_member = hello.member
    refusal = _check_cluster(hello.cluster_id, hello.bootstrap_id, local) or _check_receiver(hello.to, local)
    # Any process of the cluster may ask who answers here, whatever its data, because nothing depends on the answer. A
    # process that asks for this member's id may have been copied before its store had the cluster's id.
    is_question = hello.purpose is Purpose.PROBE and (hello.to or hello.cluster_id == local.cluster_id != 0)
    if refusal is None and not is_question:
        refusal = _check_dialer_release(hello, local)
    if refusal is None and not is_question:
        refusal = _check_sender(hello, local, responder)
    if refusal is None and not your_member:
        found = _check_joiner(hello, local)
        if isinstance(found, Refusal):
            refusal = found
        else:
            your_member = found
    if refusal is not None:
        return evolve(refusal, evidence=local.evidence) if refusal.code in _DISK_CODES else refusal
    is_member = bool(local.cluster_id)
    return Welcome(
        cluster_id=local.cluster_id,
        member=local.member_id,
        your_member=your_member,
        members=tuple(member for _, member in sorted(local.members.items())) if is_member else (),
        incarnation=local.incarnation,
        boot=local.boot,
        nonce=local.nonce,
        leader=local.leader_id,
        evidence=local.evidence,
        release=local.release,
    )


def needs_probe(hello: Hello, answer: Welcome | Refusal, local: LocalView) -> bool:
    """Return whether this answer must wait for a probe of the dialer's registered address (S1).

    A clone has the same boot number as the member, or a newer one. A node that believed the clone would take the member
    itself for the clone, and stop it. The sender of a probe is not checked like this: two nodes that start together
    would wait for each other. A log that seems too short is asked for again: see `recheck_hello`.
    """
    if not hello.member or hello.purpose is Purpose.PROBE:
        return False
    if boot_id_of(hello) == local.peers.get(hello.member):
        # S35: only a probe gets a rejoining member published, even if its boot was accepted here before.
        return isinstance(answer, Refusal) and answer.code in (RefusalCode.LOST_ENTRIES, RefusalCode.RETURNING)
    return isinstance(answer, Welcome) or answer.code in ROLLBACK_CODES


def has_lost_acknowledged(acknowledged: EntryId | None, last_index: int, evidence: RollbackEvidence | None) -> bool:
    """Return whether a log lacks a committed entry that its member has acknowledged.

    S31: an old log can be as long, with entries that were never committed. The first release does not send its term.
    """
    term, index = acknowledged or (0, 0)
    return last_index < index or (evidence is not None and evidence.last[0] < term)


def refreshed(hello: Hello, responder: Responder | None) -> Hello:
    """Return the hello with what its sender has reported since, in its answer to the probe."""
    if responder is None or responder.boot_id != boot_id_of(hello) or responder.evidence is None:
        return hello
    return evolve(hello, last_index=responder.evidence.last[1], evidence=responder.evidence)


def recheck_hello(hello: Hello, before: LocalView, local: LocalView, responder: Responder | None) -> Welcome | Refusal:
    """Return the answer to a `refreshed` hello. `before` is what this node knew before it asked for the responder.

    S32: a member keeps taking entries while its hello is in flight. So only its answer to the probe proves a loss,
    and only of what was known before. A member that is wrongly refused leaves the quorum.
    """
    answer = check_hello(hello, local, responder)
    is_answered = responder is not None and responder.boot_id == boot_id_of(hello)
    if isinstance(answer, Refusal) and answer.code is RefusalCode.LOST_ENTRIES:
        is_fresh = is_answered and hello.evidence is not None
        if not is_fresh or not has_lost_acknowledged(
            before.acknowledged.get(hello.member), hello.last_index, hello.evidence
        ):
            remedy = "" if hello.evidence else f". If its disk was rolled back, {_rejoin_remedy(hello.member, None)}"
            why = f"this hello is older than the member's last acknowledgement: try again{remedy}"
            return Refusal(RefusalCode.NOT_READY, why, local.evidence)
    if isinstance(answer, Welcome) and local.counts_rolled_back and not is_answered:
        # The caller would be published, and it may be a clone.
        return Refusal(RefusalCode.NOT_READY, "the member does not answer at its peer URLs: try again", local.evidence)
    return answer


def claimant_of(hello: Hello, peer: str) -> Claimant:
    """Describe a process that claims to be a member, so that the member can log it."""
    where = [f"listens at {', '.join(hello.listen_urls)}"] if hello.listen_urls else []
    if hello.client_urls:
        where.append(f"serves clients at {', '.join(hello.client_urls)}")
    return Claimant(*boot_id_of(hello), f"{peer} ({', '.join(where)})" if where else peer)


def clone_error(member: int, responder: Responder) -> str:
    """Return the error for a process that runs on a copy of a running member's data directory."""
    return (
        f"member {member:x} lives at {responder.url}, and this process runs on a copy of its data directory: stop it; "
        "to make this host a member of its own, move its --data-dir aside and add it with 'coord member add'; if the "
        f"member is to move here, stop the other one first and use 'coord member update {member:x} --peer-urls=…'; "
        f"leave the data at {responder.url} as it is"
    )


def check_welcome(welcome: Welcome, to: int, local: LocalView) -> Refusal | None:
    """Return why the dialer must close the link, or None. `to` is the member that it called, 0 if it did not know."""
    if to and welcome.member != to:
        # S2: a dialer that reached another member than it called closes the link.
        return Refusal(
            RefusalCode.OTHER_NAME,
            f"member {to:x} was called, but member {welcome.member:x} answered: its peer URLs lead to another "
            "process; see 'coord member list' and the other's --listen-peer-urls",
        )
    if welcome.member and welcome.member == local.member_id:
        return _same_name(welcome.member)
    boot_id = welcome.incarnation, welcome.boot, welcome.nonce
    return (
        _check_cluster(welcome.cluster_id, 0, local)
        or _check_release(welcome.release, local)
        or _check_history(welcome.member, boot_id, welcome.evidence, local)
    )


def _check_cluster(cluster_id: int, bootstrap: int, local: LocalView) -> Refusal | None:
    if not cluster_id or not local.cluster_id:
        return check_flags(bootstrap, local.bootstrap_id, is_member=bool(local.cluster_id))
    if cluster_id != local.cluster_id:
        return Refusal(
            RefusalCode.OTHER_CLUSTER,
            f"cluster {cluster_id:x} and cluster {local.cluster_id:x} are two clusters: correct the peer URL that "
            "leads to the other one, or, once you know which cluster has the data that you need, move aside the "
            "--data-dir of a member that should leave the other",
        )
    return None


def check_flags(theirs: int, own: int, *, is_member: bool) -> Refusal | None:
    """Return the refusal for another bootstrap id than this node's `own`. `is_member` is true if it has a cluster."""
    if theirs and theirs != own == RESTORED_BOOTSTRAP_ID:
        # The refusal is final, because empty members would else found an empty cluster beside the restored one.
        why = "the member that was called starts from a backup of etcd: restore the same backup on all members"
        return None if is_member else Refusal(RefusalCode.OTHER_FLAGS, why)
    if own and own != theirs == RESTORED_BOOTSTRAP_ID:
        why = "the member that was called was not restored: stop it, and restore the same backup there"
        return Refusal(RefusalCode.FLAGS_DIFFER, why)
    if theirs and own and theirs != own:
        # Without a cluster, nobody knows which of the two has the right flags. One member with wrong flags must not
        # keep out the others.
        return Refusal(
            RefusalCode.OTHER_FLAGS if is_member else RefusalCode.FLAGS_DIFFER,
            "--initial-cluster or --initial-cluster-token differ between the two members: give all members the same",
        )
    return None


def _check_release(release: Release, local: LocalView) -> Refusal | None:
    if release.knows >= local.cluster_version:
        return None
    needed = RELEASES[local.cluster_version]
    return Refusal(
        RefusalCode.OLD_RELEASE,
        f"this cluster needs coord {needed} or later, and the member runs coord {release.name}: start coord {needed} "
        f"there, or go back with 'coord upgrade lower' first",
    )


def _check_dialer_release(hello: Hello, local: LocalView) -> Refusal | None:
    refusal = _check_release(hello.release, local)
    row = local.members.get(hello.member)
    is_late_founder = hello.bootstrap_id and not hello.cluster_id and row is not None and not row.incarnation
    if refusal is not None and is_late_founder and hello.purpose is Purpose.MESSAGES:
        # It was cut off while the others began, and would wait for a leader forever. A running node of an earlier
        # release stops, and shows the text, only for a code that is about its data directory.
        return evolve(refusal, code=RefusalCode.OTHER_INCARNATION)
    return refusal


def _check_receiver(to: int, local: LocalView) -> Refusal | None:
    if not to or to == local.member_id:
        return None
    if not local.member_id:
        return Refusal(RefusalCode.NOT_READY, "this member has not been told its id yet: try again")
    if local.bootstrap_id == RESTORED_BOOTSTRAP_ID and to not in (*local.members, *local.removed):
        why = "the two members come from different restores: give all the same backup, --initial-cluster and token"
        return Refusal(RefusalCode.OTHER_NAME, why)
    return Refusal(
        RefusalCode.OTHER_NAME,
        f"member {to:x} was called, but this is member {local.member_id:x}: correct the peer URLs, see "
        "'coord member list' and 'coord member update'",
    )


def _check_sender(hello: Hello, local: LocalView, responder: Responder | None) -> Refusal | None:
    member = hello.member
    if not member:
        return None
    if member == local.member_id:
        return _same_name(member)
    if member in local.removed and member not in local.outgoing:
        is_added = bool(_members_at(hello, local))
        start = "start it with --initial-cluster-state existing" if is_added else "add it with 'coord member add'"
        return Refusal(
            RefusalCode.REMOVED,
            f"member {member:x} was removed from the cluster, and its id never returns: stop it; to use the host "
            f"again, move its --data-dir aside and {start}",
        )
    # A member that lags does not know the members that were added since, and one of them may be its leader. The
    # cluster's id rules out a mistake. Only TLS keeps impostors out: see `check_certificate_names`.
    is_vouched_for = bool(hello.cluster_id and hello.cluster_id == local.cluster_id)
    if local.members and member not in local.members and not is_vouched_for:
        return Refusal(
            RefusalCode.UNKNOWN_MEMBER,
            f"member {member:x} is not known here, which passes if it was just added: else add it with "
            "'coord member add', move its --data-dir aside, and start it with --initial-cluster-state existing",
        )
    boot_id = boot_id_of(hello)
    is_rejoining = hello.evidence is not None and hello.evidence.is_rejoining
    if responder is not None and responder.boot_id != boot_id and (is_rejoining or responder.boot_id[0] == boot_id[0]):
        # S1: the member is whoever answers at its registered address.
        return _not_the_responder(hello, responder)
    if refusal := _check_history(member, boot_id, hello.evidence, local):
        return refusal
    # What was acknowledged binds the published incarnation. A new one would be refused for the same loss forever.
    is_published = member in local.members and local.members[member].incarnation == boot_id[0]
    acknowledged = local.acknowledged.get(member) if is_published else None
    if has_lost_acknowledged(acknowledged, hello.last_index, hello.evidence) and local.has_majority_without(member):
        # S1: committed entries may rest on its acknowledgement. Others may be truncated from its log.
        return Refusal(
            RefusalCode.LOST_ENTRIES,
            f"the log of member {member:x} ends at {hello.last_index}, below what it acknowledged or in an earlier "
            f"term: its disk was rolled back to an older copy; {_rejoin_remedy(member, hello.evidence)}",
        )
    return None


def _not_the_responder(hello: Hello, responder: Responder) -> Refusal:
    """A network can hold up a hello until its member has started again. Only the sender knows that it still runs."""
    former = responder.evidence.former if responder.evidence is not None else ()
    member = hello.member
    (incarnation, boot, _) = responder.boot_id
    is_earlier = hello.incarnation in former or (hello.incarnation == incarnation and hello.boot < boot)
    # A copy that runs an earlier release would not stop for this code.
    if is_earlier and numbers_of(hello.release.name) >= (0, 5):
        late = "this hello is of an earlier start, and only late if that has ended"
        return Refusal(RefusalCode.EARLIER_START, f"{late}; else {clone_error(member, responder)}")
    return Refusal(RefusalCode.COPIED, clone_error(member, responder))


def _check_history(member: int, boot_id: BootId, evidence: RollbackEvidence | None, local: LocalView) -> Refusal | None:
    if evidence is not None and local.went_on_without(*evidence.held):
        # S1: two histories must not be mixed unnoticed. It would answer with writes that the others do not have.
        term, index = evidence.held
        return Refusal(
            RefusalCode.OTHER_INCARNATION,
            f"member {member:x} has committed entry {index} of term {term}, and the others went on without it: their "
            "disks were rolled back to older copies, and no member that knew of the entry was up. Keep a copy of its "
            f"--data-dir, because nothing else has the lost writes; then {_REMEDY.format(member)}",
        )
    if boot_id[0] in local.rolled_back.get(member, ()):
        # Refuse until the member takes a new incarnation. Otherwise it would count nowhere, and never learn why.
        return Refusal(
            RefusalCode.OLD_BOOT,
            f"the data directory of member {member:x} was rolled back to an older copy; "
            f"{_rejoin_remedy(member, evidence)}",
        )
    row = local.members.get(member)
    if evidence is not None and evidence.is_rejoining and row is not None and row.incarnation not in (0, boot_id[0]):
        # S33, S35: it is accepted once the cluster has published its new incarnation, or cannot do so without it.
        return None if local.counts_rolled_back else _rejoining(member)
    refusal = _check_boot_id(member, boot_id, evidence, local)
    if refusal is not None and refusal.code is RefusalCode.OLD_BOOT and not local.has_majority_without(member):
        # Its vote is still bound by what the others know: see `raft.vote_guard`.
        return None
    return refusal


def _rejoining(member: int) -> Refusal:
    return Refusal(
        RefusalCode.RETURNING,
        f"the data directory of member {member:x} was rolled back to an older copy; it recovers by itself "
        "once the other members have a leader that has published it again",
    )


def _check_boot_id(member: int, boot_id: BootId, evidence: RollbackEvidence | None, local: LocalView) -> Refusal | None:
    """S1: a member keeps its incarnation, its boots rise, and each boot has one nonce."""
    row = local.members.get(member)
    known = local.peers.get(member, (0, 0, 0))
    former = evidence.former if evidence is not None else ()
    # The log decides, because a member that never joined may have been accepted again since it was seen here.
    expected = (row.incarnation if row is not None else 0) or known[0] or boot_id[0]
    # A rolled-back member may have been published again since. This node may have to learn that from the member
    # itself, if that one leads.
    if boot_id[0] != expected and expected not in former and not _was_published_since(evidence, local):
        return Refusal(
            RefusalCode.OTHER_INCARNATION,
            f"member {member:x} is known with another data directory: this one is new, restored, or another member's. "
            f"Give it its own --data-dir back; if that is lost, {_REMEDY.format(member)}",
        )
    if boot_id[0] != known[0]:
        return None
    if boot_id[1] < known[1]:
        return Refusal(
            RefusalCode.OLD_BOOT,
            f"the data directory of member {member:x} was rolled back to an older copy: this is its start "
            f"{boot_id[1]}, and start {known[1]} has been seen; {_rejoin_remedy(member, evidence)}",
        )
    if boot_id[1] == known[1] and boot_id[2] != known[2]:
        return Refusal(
            RefusalCode.OLD_BOOT,
            f"the data directory of member {member:x} was rolled back to an older copy: its start {boot_id[1]} "
            f"has been seen before, in another process; {_rejoin_remedy(member, evidence)}",
        )
    return None


def _was_published_since(evidence: RollbackEvidence | None, local: LocalView) -> bool:
    """Return whether a rolled-back member was published again by an entry that is not applied here yet.

    After a second rollback, it may have forgotten the incarnation by which it is known here.
    """
    if evidence is None or not evidence.former or evidence.is_rejoining:
        return False
    return evidence.committed <= evidence.last and evidence.committed[1] > local.applied_index


def _rejoin_remedy(member: int, evidence: RollbackEvidence | None) -> str:
    """Return how a rolled-back member can rejoin. The first release sends no evidence, and stops instead."""
    return _REJOINS if evidence is not None else _CANNOT_REJOIN.format(_REMEDY.format(member))


def _check_joiner(hello: Hello, local: LocalView) -> int | Refusal:
    """Return the id of a member that does not know it yet (S2)."""
    if not local.cluster_id:
        return Refusal(RefusalCode.NOT_READY, "this member has no cluster yet: try again")
    waiting = _members_at(hello, local)
    if not waiting:
        return Refusal(
            RefusalCode.NOT_ADDED,
            f"no member of the cluster has the peer URL {', '.join(hello.peer_urls)}: add it with "
            f"'coord member add NAME --peer-urls={','.join(hello.peer_urls)}'",
        )
    row = waiting[0]
    if row.incarnation not in (0, hello.incarnation):
        return Refusal(
            RefusalCode.ALREADY_JOINED,
            f"member {row.id:x} at {', '.join(row.peer_urls)} has joined with another data directory: give it that "
            f"--data-dir back; if it is lost, {_REMEDY.format(row.id)}",
        )
    return row.id


def _members_at(hello: Hello, local: LocalView) -> list[Member]:
    """Return the members that have a peer URL of the dialer."""
    urls = set(hello.peer_urls)
    return [row for row in local.members.values() if urls.intersection(row.peer_urls) and row.id not in local.removed]


def _same_name(member: int) -> Refusal:
    return Refusal(
        RefusalCode.SAME_NAME,
        f"both sides are member {member:x}: a peer URL leads back to its own member, or a data directory was copied; "
        "each member needs its own --name, peer URLs and --data-dir",
    )
