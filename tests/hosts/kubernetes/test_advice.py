"""A pod's log has no advice that works only on a host."""

import errno
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve

from coord import errors
from coord.codec import decode
from coord.disk import RealDisk, disk_error
from coord.errors import DataDirError
from coord.hosts.kubernetes.advice import _REMEDIES, Advice
from coord.hosts.kubernetes.release import Release
from coord.node.eligibility.refusals import Refusals
from coord.node.identity.hello_check import AnsweringProcess, check_hello
from coord.node.inspect.readiness_checks import _corrupt_remedy
from coord.node.peers.clone_check import unheard_warning
from coord.node.peers.replicator import HelloRefused
from coord.node.snapshots.backup_schedule import _with_remedy
from coord.node.startup.auto_rejoin import EmptyMember, _why_not_joined
from coord.node.startup.restore_guard import why_waiting
from coord.node.startup.stopped_member import StoppedMember
from coord.node.storage.hash_check import HashCheck
from coord.observe.metrics import Metrics
from coord.protocol.cluster_ids import restored_id
from coord.protocol.peer import hello
from coord.protocol.peer.hello import Refusal, RefusalCode, Welcome, decode_answer, encode_answer
from coord.reasons import Reason, ReasonCode, code_of
from coord.remedies import Remedy, advice, joined
from coord.server.start.directories import DirectoryCheck, Host
from coord.store.data_directory import _damage, open_data_directory
from coord.store.layout import corrupt_store
from coord.types import AlarmType
from coord.wal.segment import damage
from tests.node.identity.test_hello_check import HELLO, LOCAL, member
from tests.source_texts import SOURCE, texts_of

ADVICE = Advice(Release("locks", "infra"), "locks-1", lambda: 5)
FOR_HOSTS = re.compile(
    r"systemctl|ReadWritePaths|coord (recover|invite|renumber|init|member (add|remove|update)|snapshot restore)"
    r"|(empty|move|move aside) (its|their|the) (--data-dir|data directory)|add it again"
)
EMPTY_OWN = "if another pod is ready, run 'kubectl -n infra delete pvc/data-locks-1 pod/locks-1 --wait=false'"
EMPTY_NAMED = "run 'kubectl -n infra delete pvc/data-POD pod/POD --wait=false' for each affected pod"
RAISE_SIZE = "members can only be added by raising the chart value 'size'"
NOT_IN_A_POD = {
    "node/identity/keyring.py": "registered keys",
    "node/trust/own_key.py": "registered keys",
    "node/startup/founding.py": "Pod.why_not_found",
    "server/start/directories.py": "systemd",
    "server/start/etcd_runbooks.py": "coord etcd",
    "server/clients/join.py": "coord join",
    "store/offline": "commands",
}


def texts_of_a_node() -> Iterator[tuple[str, str]]:
    files = [file for package in ("node", "server", "store", "wal") for file in (SOURCE / package).rglob("*.py")]
    for file in (*files, SOURCE / "disk.py"):
        place = str(file.relative_to(SOURCE))
        if not place.startswith(tuple(NOT_IN_A_POD)):
            yield from (
                (place, text) for text in texts_of(file, outside="advice") if not text.startswith("it is etcd's")
            )


def in_pod(value: object) -> Any:
    return ADVICE.in_fields("node.process.failed", {"error": value})["error"]


@pytest.mark.slow
def test_all_advice_for_hosts_names_a_remedy() -> None:
    exempt = (
        # This is only put into the middle of other advice.
        "replace the member with 'coord member remove'",
        # This tells what has happened.
        "'coord recover --resume' chose cluster",
        # These are not logged: they answer `coord recover --resume`, or are a warning in the status.
        "'coord recover' makes a cluster of this member",
        "Run 'systemctl stop coord' on all hosts",
    )
    advice_in_refusal = re.compile("|".join(re.escape(start) for _, start in hello._REMEDIES.values()))
    unmarked = [
        (place, text)
        for place, text in texts_of_a_node()
        if not any(words in text for words in exempt)
        and FOR_HOSTS.search(advice_in_refusal.split(text)[0] if place == "node/identity/hello_check.py" else text)
    ]
    assert unmarked == []


def test_each_remedy_has_advice_for_a_pod() -> None:
    assert set(_REMEDIES) == set(Remedy)


@pytest.mark.parametrize(
    ("changes", "code", "end"),
    [
        ({"cluster_id": 7}, RefusalCode.OTHER_CLUSTER, f"which cluster has the data that you need, {EMPTY_NAMED}"),
        ({"to": 3}, RefusalCode.OTHER_NAME, "reached member 1: this resolves itself once the Kubernetes DNS"),
        ({"member": 9}, RefusalCode.REMOVED, "cannot be reused: its pod moves the old data aside automatically"),
        ({"member": 8, "cluster_id": 0}, RefusalCode.UNKNOWN_MEMBER, f"this resolves itself; {RAISE_SIZE}"),
        ({"member": 0, "peer_urls": ("http://n8",)}, RefusalCode.NOT_ADDED, f"peer URL http://n8: {RAISE_SIZE}"),
        ({"member": 0, "incarnation": 9}, RefusalCode.ALREADY_JOINED, f"if that is lost, {EMPTY_NAMED}"),
        ({"incarnation": 9}, RefusalCode.OTHER_INCARNATION, f"if that is lost, {EMPTY_NAMED}"),
        ({"boot": 2, "evidence": None}, RefusalCode.OLD_BOOT, EMPTY_NAMED),
        ({"last_index": 99, "evidence": None}, RefusalCode.LOST_ENTRIES, EMPTY_NAMED),
    ],
)
def test_both_pods_give_their_advice_for_a_refusal(changes: dict[str, Any], code: RefusalCode, end: str) -> None:
    refusal = check_hello(evolve(HELLO, **changes), LOCAL)
    assert isinstance(refusal, Refusal)
    assert refusal.code is code
    assert end in in_pod(refusal.text)
    assert not FOR_HOSTS.search(in_pod(refusal.text))

    # The wire has only the code and the text, as it does if a member of an earlier release refuses.
    wire = encode_answer(refusal)
    assert decode(wire)[2:4] == [code.value, refusal.text]
    received = decode_answer(wire)
    assert isinstance(received, Refusal)
    assert in_pod(str(HelloRefused("URL", received, is_theirs=True))) == f"URL: {in_pod(refusal.text)}"


@pytest.mark.parametrize(("boots_later", "code"), [(0, RefusalCode.COPIED), (1, RefusalCode.EARLIER_START)])
def test_a_pod_on_a_copy_is_told_to_delete_its_volume(boots_later: int, code: RefusalCode) -> None:
    refusal = check_hello(
        HELLO, LOCAL, AnsweringProcess("http://n2:7380", (HELLO.incarnation, HELLO.boot + boots_later, 1))
    )
    assert isinstance(refusal, Refusal)
    assert refusal.code is code
    assert f"This process must not run: {EMPTY_NAMED}" in in_pod(refusal.text)


def test_words_alone_change_no_advice() -> None:
    text = "a key is named: remove it with 'coord member remove 1'"
    assert in_pod(text) == text
    assert in_pod(Refusal(RefusalCode.SAME_NAME, text).text) == text
    rejoins = Refusal(RefusalCode.OLD_BOOT, "the member recovers automatically").text
    assert in_pod(rejoins) == rejoins


def raised(call: Callable[[], object]) -> Exception:
    with pytest.raises(errors.CoordError) as caught:
        call()
    return caught.value


def refused_by_the_others() -> Exception:
    refusals = Refusals(2, lambda: SimpleNamespace(all_voters={1, 2}))
    refusals.refused(1, check_hello(evolve(HELLO, incarnation=9), LOCAL))
    return raised(refusals.check)


def corrupt_alarm(*members: int) -> str:
    machine = SimpleNamespace(alarms={(one, AlarmType.CORRUPT) for one in members}, members=LOCAL.members)
    return errors.corrupt(_corrupt_remedy(SimpleNamespace(machine=machine))).text


def read_only_backups() -> str:
    cause = OSError(errno.EROFS, "Read-only")
    error = disk_error("write to", Path("/backups"), cause)
    error.__cause__ = cause
    return _with_remedy(error, Path("/backups"))


def original_still_runs() -> str:
    return why_waiting(restored_id(7, 1), {"n2": evolve(welcome(7), members=(member(1), member(2)))})


def restored_twice() -> str:
    members = (member(1, 0), member(2), member(3, 0))
    return why_waiting(restored_id(7, 1), {"n2": evolve(welcome(restored_id(7, 2)), members=members)})


def waits_for_a_founder() -> str:
    logged = {}
    waiting = SimpleNamespace(why="", log=lambda _, **fields: logged.update(fields))

    async def wait() -> None:
        EmptyMember._wait(waiting, "n2 did not answer", {"URL": evolve(welcome(0), members=())})

    trio.run(wait)
    return logged["reasons"][1]


def stopped_member() -> str:
    stopped = SimpleNamespace(cause=SimpleNamespace(stopped=1, old=2), directory=SimpleNamespace(path="/data"))
    return StoppedMember.remedy.fget(stopped)


def raised_alarm(*, agree: bool) -> str:
    logged = {}
    check = SimpleNamespace(
        machine=SimpleNamespace(alarms=()),
        leadership=SimpleNamespace(propose=bool),
        log=lambda _, **all_: logged.update(all_),
    )
    HashCheck._raise_alarm(check, 2, SimpleNamespace(agree=agree, index=7))
    return logged["reason"]


def welcome(cluster_id: int) -> Welcome:
    return Welcome(cluster_id, 2, 1, (member(2),), 102, 1, 1, 0)


@pytest.mark.parametrize(
    ("write", "expected"),
    [
        (lambda: damage("1.wal", 0, "it is cut"), f"writes would be lost. To replace this member, {EMPTY_OWN}"),
        (lambda: _damage(Path("/data/identity")), f"DamageError: /data/identity is corrupt: {EMPTY_OWN}"),
        (refused_by_the_others, f"if that is lost, {EMPTY_NAMED}"),
        (read_only_backups, "Read-only; check the volume with 'kubectl -n infra describe pod/locks-1'"),
        (lambda: errors.no_leader(unheard_warning(member(1))).text, "http://n1:7380: check the DNS and the network"),
        (lambda: corrupt_alarm(2), f"corrupt cluster: n2 has different data than the other members: {EMPTY_NAMED}"),
        (lambda: corrupt_alarm(1, 2), f"which member has the correct data, {EMPTY_NAMED}"),
        (lambda: corrupt_alarm(2), "Then run 'kubectl -n infra exec locks-1 -- coord alarm disarm'"),
        (lambda: _why_not_joined([welcome(7)], ()), "peer URL. Without a leader, check why the other pods"),
        (lambda: _why_not_joined([Refusal(RefusalCode.ALREADY_JOINED, "")], ()), "snapshot save --consistency=s"),
        (waits_for_a_founder, f"URL: has started to create a cluster; if it never finishes, {EMPTY_NAMED}"),
        (lambda: why_waiting(5, {"n2": welcome(7)}), f"none of that cluster's data, {EMPTY_NAMED}"),
        (original_still_runs, f"automatically. If none does, {EMPTY_NAMED}"),
        (restored_twice, f"were each restored: keep one of them, and for the others {EMPTY_NAMED}"),
        (stopped_member, f"Its data is kept. To rejoin, {EMPTY_OWN}"),
        (lambda: raised_alarm(agree=True), f"differs from that of most members: {EMPTY_NAMED}"),
        (lambda: raised_alarm(agree=False), f"which member has the correct data, {EMPTY_NAMED}"),
    ],
)
def test_a_pod_gives_its_advice_in_each_situation(write: Callable[[], object], expected: str) -> None:
    assert expected in in_pod(write())
    assert not FOR_HOSTS.search(in_pod(write()))


def test_a_pod_without_its_identity_file_is_told_to_delete_its_volume(tmp_path: Path) -> None:
    (tmp_path / "wal").mkdir()
    error = raised(lambda: open_data_directory(RealDisk(), tmp_path, member=7, token="t", random64=lambda: 1))
    assert f"not a complete data directory; {EMPTY_OWN}" in in_pod(error)


def test_a_pod_with_a_read_only_directory_is_told_to_check_its_volume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(**_: object) -> None:
        raise OSError(errno.EROFS, "Read-only")

    monkeypatch.setattr("tempfile.TemporaryFile", refuse)
    why = DirectoryCheck(Host(False), Metrics(), {}, print)._find_fault("backup-dir", tmp_path)
    assert in_pod(why).endswith("Read-only; check the volume with 'kubectl -n infra describe pod/locks-1'")


def test_advice_names_the_release_and_the_pod() -> None:
    fields = ADVICE.in_fields("node.process.failed", {"actor": "node", "error": corrupt_store("page 7")})
    assert fields == {
        "actor": "node",
        "error": "DamageError: page 7; this member's data is corrupt: if another pod is ready, run 'kubectl -n infra "
        "delete pvc/data-locks-1 pod/locks-1 --wait=false', and the pod then copies the data from the other members. "
        "If no other pod is ready, or this is the only member, keep the volume, which may have the last copy of the "
        "data, and see 'Restore a backup' in kubernetes.md of the manual",
    }


def test_no_claim_is_to_be_deleted_without_a_condition() -> None:
    conditions = "if another pod is ready|only if one of the remaining pods has all the data|Only if that succeeds"
    deleting = [remedy for remedy in _REMEDIES.values() if "delete pvc" in remedy]
    assert deleting
    assert [remedy for remedy in deleting if not re.search(conditions, remedy)] == []


def test_each_of_several_reasons_is_changed() -> None:
    reasons = [joined("no member has this URL: ", advice(Remedy.ADD_MEMBER, "add it")), "n2 is empty"]
    first, second = ADVICE.in_fields("node.arrival.waiting", {"reasons": reasons})["reasons"]
    assert first.startswith("no member has this URL: members can only be added by raising the chart value 'size'")
    assert first.endswith("'kubectl -n infra scale statefulset/locks --replicas=5'")
    assert second == "n2 is empty"


def test_a_reason_keeps_its_code_and_other_errors_stay_as_they_are() -> None:
    error = DataDirError(Reason(advice(Remedy.REUSE_HOST, "stop it"), ReasonCode.OTHER_DIRECTORY))
    assert in_pod(error) == "DataDirError: its pod moves the old data aside automatically"
    assert code_of(in_pod(error)) is ReasonCode.OTHER_DIRECTORY
    other = OSError("no {such} file")
    assert ADVICE.in_fields("node.process.failed", {"error": other, "reason": None}) == {"error": other, "reason": None}


@pytest.mark.parametrize(("event", "field"), [("peer.link.failed", "error"), ("cluster.leader.missing", "reason")])
def test_a_missing_member_may_have_been_scaled_away(event: str, field: str) -> None:
    text = ADVICE.in_fields(event, {field: Reason("it is away", ReasonCode.READ_UNCONFIRMED)})[field]
    assert text.startswith("it is away. If 'kubectl scale' has removed pods, run 'kubectl -n infra scale")
    assert code_of(text) is ReasonCode.READ_UNCONFIRMED
