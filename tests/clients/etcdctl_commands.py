"""Every `etcdctl` command that runbooks and scripts use. Each step runs them through a `Transcript`."""

from __future__ import annotations

import time

from .tools import TIMEOUT_S, Fault
from .transcript import Transcript

TXN = """\
value("txn/a") = "1"
create("txn/none") = "0"

put txn/a 2
get txn/a
del txn/b

get --prefix txn/

"""
LEARNS_FIRST = "coord lets a member vote when it has caught up"
LATER_WORDS = "coord says it as etcd 3.5 and later do"
ROOT_COMPACTS = "only root may compact coord, as with etcd 3.5 and later"
SAME_REFUSAL = "coord does not tell a stranger that a user has no password"
NO_PASSWORD = "coord refuses a password for a user without one, which etcd drops"
OTHER_RELEASES = "releases of coord are other ones"


def make(ctl: Transcript, words: str, why_other: str = "") -> str:
    """Create a lease or a member. Return its ID, which is the second word of the output."""
    printed = ctl(words, why_other=why_other).split()
    if len(printed) < 2:
        raise Fault(f"etcdctl {words}, on {type(ctl.cluster).__name__}: {ctl.entries[-1].complained}")
    return printed[1]


def pairs(ctl: Transcript) -> None:
    for key, value in (("a", "1"), ("b", "2"), ("c", "3"), ("a", "4")):
        ctl(f"put keys/{key} {value}")
    ctl("put keys/from-stdin", stdin="a value\nof two lines")
    ctl("put keys/a 5 --prev-kv")
    ctl("put keys/a --ignore-value")
    ctl("put keys/none --ignore-value")
    ctl("put keys/a")
    ctl("get keys/a")
    ctl("get keys/none")
    ctl("get keys/a keys/c")
    ctl("get keys/b --from-key --limit=2")
    for flags in ("", "--keys-only", "--count-only --write-out=fields", "--print-value-only", "--limit=2", "--hex"):
        ctl(f"get --prefix keys/ {flags}")
    for field in ("CREATE", "KEY", "MODIFY", "VALUE", "VERSION"):
        ctl(f"get --prefix keys/ --order=DESCEND --sort-by={field}")
    for form in ("json", "fields", "table"):
        ctl(f"get --prefix keys/ --write-out={form}")
        ctl(f"put keys/a 6 --write-out={form}")
    ctl("get keys/a --rev=2")
    ctl("get keys/a --rev=1000000")
    ctl("get keys/a --consistency=s")
    ctl("del keys/a --prev-kv")
    ctl("del keys/none")
    ctl("del --prefix keys/ --write-out=json")
    ctl("del keys/ --from-key")


def transactions(ctl: Transcript) -> None:
    ctl("put txn/a 1")
    ctl("put txn/b 1")
    ctl("txn", stdin=TXN)
    ctl("txn", stdin=TXN)
    ctl("txn --write-out=json", stdin=TXN)
    ctl("txn", stdin="\nput txn/a 1\nput txn/a 2\n\n\n")
    ctl("txn", stdin='mod("txn/a") > "0"\nver("txn/a") < "100"\n\nput txn/a 3\n\n\n')


def watches(ctl: Transcript) -> None:
    ctl("put watches/a 1")
    first = ctl("get watches/a --write-out=fields", is_kept=False).partition('"Revision" : ')[2].split()[0]
    ctl("put watches/a 2")
    ctl("put watches/b 3")
    ctl("del watches/a")
    ctl(f"watch --prefix watches/ --rev={first}", lines=12)
    ctl(f"watch --prefix watches/ --rev={first} --prev-kv", lines=16)
    ctl(f"watch --prefix watches/ --rev={int(first) + 3} --write-out=json", lines=1)
    ctl(f"watch watches/b --rev={first} -- echo seen", lines=4)
    ctl("watch --interactive", stdin=f"watch --prefix watches/ --rev={first}\n", lines=12)
    ctl("watch --interactive", stdin="watch watches/\nprogress\n", lines=1)
    ctl(f"compaction {int(first) + 1}")
    ctl(f"compaction {int(first) + 1}")
    ctl("compaction 1000000")
    ctl(f"compaction --physical {int(first) + 2}")
    ctl(f"get watches/a --rev={first}")
    ctl(f"watch watches/a --rev={first}")


def leases(ctl: Transcript) -> None:
    lease = make(ctl, "lease grant 600")
    ctl(f"put leased 1 --lease={lease}")
    ctl("put leased 2 --ignore-lease")
    ctl("get leased --write-out=json")
    ctl("lease list")
    ctl("lease list --write-out=json")
    ctl(f"lease keep-alive --once {lease}")
    ctl(f"lease keep-alive {lease}", lines=1)
    output = ctl(f"lease timetolive {lease} --keys", is_kept=False)
    if "granted with TTL(600s)" not in output or "attached keys([leased])" not in output:
        raise Fault(f"etcdctl lease timetolive --keys: {output}")
    ctl(f"lease revoke {lease}")
    ctl("get leased")
    for command in ("revoke", "timetolive", "keep-alive --once"):
        ctl(f"lease {command} {lease}")
    ctl(f"put leased 1 --lease={lease}")
    ctl("lease list")


def endpoints(ctl: Transcript) -> None:
    for form in ("simple", "table", "json", "fields"):
        ctl(f"endpoint status --cluster --write-out={form}")
        ctl(f"endpoint hashkv --cluster --write-out={form}")
        ctl(f"endpoint health --write-out={form}")
        ctl(f"member list --write-out={form}")
    ctl("endpoint health --cluster")
    ctl("defrag")
    ctl("defrag --cluster")
    ctl("downgrade validate 3.5.0", why_other=OTHER_RELEASES)
    ctl("downgrade cancel", why_other=OTHER_RELEASES)
    ctl("alarm list")
    ctl("alarm disarm")


def wait_until_members_may_change(ctl: Transcript) -> None:
    """etcd adds no member until its members have been connected for five seconds. A fast machine must wait."""
    give_up = time.monotonic() + TIMEOUT_S
    for name in ctl.cluster.nodes:
        # The address is taken, so this never adds a member.
        while "unhealthy cluster" in ctl.complaint(f"member add n4 --peer-urls={ctl.cluster['n1'].peer_url}", at=name):
            if time.monotonic() > give_up:
                raise Fault(f"{name} calls its cluster unhealthy for {TIMEOUT_S} s")
            time.sleep(0.2)


def members(ctl: Transcript) -> None:
    wait_until_members_may_change(ctl)
    ctl("member add n4 --peer-urls=nowhere")
    ctl("member add n4")
    ctl(f"member add n4 --peer-urls={ctl.cluster['n1'].peer_url}")
    # Nothing listens on these ports. etcd derives a member's ID from its address and the second in which it is added.
    for peer, flags, why in (("http://127.0.0.1:8", "--learner", ""), ("http://127.0.0.1:9", "", LEARNS_FIRST)):
        number = make(ctl, f"member add n4 --peer-urls={peer} {flags}", why)
        ctl("member list", why_other=why)
        ctl(f"member promote {number}", why_other=why)
        ctl("member list --write-out=json", why_other=why)
        ctl(f"member update {number} --peer-urls={peer}9")
        ctl(f"member remove {number}")
        for command in ("remove", f"update --peer-urls={peer}"):
            ctl(f"member {command} {number}")


def leadership(ctl: Transcript) -> None:
    output = [line.split(", ") for line in ctl("endpoint status", is_kept=False).splitlines()]
    is_leader = next(column for column, text in enumerate(output[0]) if text in ("true", "false"))
    leader, follower = (next(line[1] for line in output if line[is_leader] == text) for text in ("true", "false"))
    ctl(f"move-leader {follower}")
    ctl(f"move-leader {follower}")
    ctl("move-leader 1234567890abcdef")
    ctl(f"move-leader {leader}")


def contenders(ctl: Transcript) -> None:
    ctl("lock name", lines=1)
    ctl("lock name echo held")
    ctl("lock name false")
    ctl("elect name me", lines=2)
    ctl("get --prefix name")


def mirrors(ctl: Transcript) -> None:
    ctl("put mirrored/a 1")
    target = ctl.cluster.endpoints.partition(",")[0]
    command = f"make-mirror --prefix mirrored/ --dest-prefix copies/ {target}"
    with ctl.meanwhile(command):
        wait_for(ctl, "copies/a")
        ctl("put mirrored/b 2")
        wait_for(ctl, "copies/b")
    ctl("get --prefix copies/")


def wait_for(ctl: Transcript, key: str) -> None:
    give_up = time.monotonic() + TIMEOUT_S
    while not ctl(f"get {key}", is_kept=False):
        if time.monotonic() > give_up:
            raise Fault(f"etcdctl make-mirror did not copy {key}")


def snapshots(ctl: Transcript) -> None:
    file = ctl.cluster.directory / "snapshot"
    ctl(f"snapshot save {file}")
    ctl(f"snapshot save {file}", at="n1")


def users(ctl: Transcript) -> None:
    ctl("auth status")
    ctl("auth disable")
    ctl("auth enable")
    ctl("user list")
    ctl("role list")
    ctl("user get nobody")
    for line in (
        "user add root:top", "user add alice:secret", "user add alice:other", "user add bob --no-password",
        "role add app", "role add app", "role add gone", "role get none",
        "role grant-permission app readwrite --prefix app/", "role grant-permission app read one",
        "role grant-permission app write from --from-key", "role grant-permission none read one",
        "role revoke-permission app from --from-key", "role revoke-permission app never",
        "user grant-role alice app", "user grant-role alice gone",
        "user grant-role alice none", "user grant-role nobody app", "user revoke-role bob app", "role delete gone",
        "put other 1", "auth enable", "auth status", "get app/1", "user list",
    ):  # fmt: skip
        ctl(line)
    ctl("user passwd alice --interactive=false --user=root:top", stdin="secret\n")
    for line in (
        "auth status", "auth enable", "user list", "user get alice", "user get alice --detail", "role list",
        "role get app", "role get app --write-out=json", "user get alice --write-out=json",
    ):  # fmt: skip
        ctl(f"{line} --user=root:top")
    ctl("role get root --user=root:top", why_other=LATER_WORDS)
    for line in (
        "put app/1 one", "put app/1 two --prev-kv", "get app/ --prefix", "get one", "put one 1", "get other",
        "del other", "get --prefix ap", "get --from-key app/", "user list", "user get alice", "user get bob",
        "role get app", "role list", "auth disable", "lease grant 100", "alarm list",
        "member add n4 --peer-urls=http://127.0.0.1:8", "alarm disarm", "endpoint health",
    ):  # fmt: skip
        ctl(f"{line} --user=alice:secret")
    ctl("compaction 1 --user=alice:secret", why_other=ROOT_COMPACTS)
    ctl("txn --user=alice:secret", stdin='value("app/1") = "two"\n\nget app/1\n\nget other\n\n')
    ctl("txn --user=alice:secret", stdin='value("other") = "1"\n\nget app/1\n\n\n')
    ctl("txn --user=alice:secret", stdin='value("app/1") = "two"\n\nput app/2 3\n\nget app/1\n\n')
    ctl("watch app/ --prefix --rev=1 --user=alice:secret", lines=3)
    for user in ("alice:secret", "alice:wrong", "root:top"):
        ctl(f"snapshot save {ctl.cluster.directory}/{user} --user={user}", at="n1", why_other=LATER_WORDS)
    ctl("get app/1 --user=alice:wrong")
    ctl("get app/1 --user=nobody:nothing")
    ctl("defrag --user=alice:secret", why_other=LATER_WORDS)
    ctl("get app/1 --user=bob:new", why_other=SAME_REFUSAL)
    for line in (
        "user revoke-role alice app",
        "user delete bob",
        "user delete root",
        "role delete root",
        "auth disable",
    ):
        ctl(f"{line} --user=root:top")
    ctl("auth status")
    ctl("get app/1 --user=alice:secret")
    ctl("user delete alice")
    ctl("user list")
    ctl("user add bob --no-password")
    ctl("user passwd bob --interactive=false", stdin="new\n", why_other=NO_PASSWORD)


STEPS = (pairs, transactions, watches, leases, endpoints, members, leadership, contenders, mirrors, snapshots, users)
