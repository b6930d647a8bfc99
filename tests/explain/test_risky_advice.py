"""`coord explain` recognizes advice that can lose data by its words, so a rewording could end that check in silence."""

from __future__ import annotations

import pytest

from coord.explain.logs import RiskyAdvice
from coord.explain.rules.starts import waiting_starts
from coord.explain.wording import _CHECK, _LOSES_DATA
from coord.hosts.kubernetes.advice import _REMEDIES, Advice
from coord.hosts.kubernetes.release import Release
from coord.remedies import Remedy, advice
from tests.explain.test_evidence import Scene, read
from tests.source_texts import SOURCE, texts_of

RISKY = {
    "mvcc/writes/imports.py": ["or use 'coord snapshot restore'"],
    "node/identity/hello_check.py": ["remove it with 'coord member remove", "use 'coord recover' on a member"],
    "node/identity/keyring.py": ["replace it with 'coord invite --replace'"],
    "node/inspect/status.py": ["replace it, then run", "replace the others, then run"],
    "node/startup/auto_rejoin.py": ["run 'coord recover' on one that still has its data"],
    "node/startup/founding.py": ["run 'coord snapshot restore FILE'"],
    "node/startup/restore_guard.py": ["stop this node and use 'coord member remove'"],
    "node/startup/stopped_member.py": [
        "'coord recover' makes a cluster of this member",
        "replace the member with 'coord member remove'",
        "run 'coord recover --resume",
    ],
    "node/storage/hash_check.py": ["replace it", "replace the others"],
    "node/successors/succession.py": ["'coord recover' makes a cluster of this member"],
    "node/trust/own_key.py": ["replace the member with '"],
    "observe/events.py": ["keep that one, and replace the others"],
    "store/data_directory.py": [
        "remove this member from the cluster",
        "remove the member from the cluster",
        "restore a backup instead",
        "run 'coord snapshot restore --skip-hash-check",
    ],
    "store/layout.py": ["then remove the member and add it again", "restore a backup instead"],
    "wal/segment.py": ["move the directory aside and restore a backup"],
}
"""The advice in a node's messages that can lose data, by the file that writes it."""


@pytest.mark.parametrize("file", RISKY)
def test_the_risky_advice_of_a_node_is_recognized(file: str) -> None:
    written = "\n".join(texts_of(SOURCE / file))
    assert [one for one in RISKY[file] if one not in written] == []
    assert [one for one in RISKY[file] if not _LOSES_DATA.search(one)] == []


def test_so_is_all_advice_to_delete_the_volume_of_a_pod() -> None:
    deleting = [remedy for remedy in _REMEDIES.values() if "pvc" in remedy]
    assert deleting
    assert [one for one in deleting if "delete pvc" not in (found[0] for found in _LOSES_DATA.finditer(one))] == []


@pytest.mark.parametrize(
    ("remedy", "is_risky"), [(Remedy.EMPTY_NAMED_MEMBERS, True), (Remedy.CORRECT_PEER_URLS, False)]
)
def test_the_quoted_advice_of_a_pod_needs_a_check_if_it_deletes_a_volume(remedy: Remedy, is_risky: bool) -> None:
    pod = Advice(Release("locks", "infra"), "locks-1", lambda: 3)
    reason = pod.in_fields("peer.hello.refused", {"reason": advice(remedy, "do this on the host")})["reason"]
    scene = Scene()
    scene.say(1, "peer.hello.refused", name="n3", code="other-incarnation", reason=reason)
    (refusal,) = read(scene.lines)[0]
    assert ("delete pvc" in refusal.summary, refusal.advice.startswith(_CHECK)) == (is_risky, is_risky)


def test_the_advice_to_restore_an_empty_node_needs_a_check() -> None:
    scene = Scene(1)
    scene.say(1, "node.arrival.waiting", urls=[], reasons=["nobody answers"])
    incidents, explainer = read(scene.lines)
    (finding,) = (one for logs in explainer.read for one in waiting_starts(logs))
    assert isinstance(finding.advice, RiskyAdvice)
    assert incidents[-1].advice == f"{_CHECK} {finding.advice}"
