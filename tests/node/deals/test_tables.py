"""The leader's tables, played by hand on a state machine: which item is next, what that costs, and whose turn it is."""

from __future__ import annotations

import sys
from itertools import count
from random import Random

import pytest

from coord.errors import InvalidArgument, ResourceExhausted
from coord.limits import DEAL_HOLD_S_MAX, DEAL_KEYS_MAX, DEAL_VALUE_BYTES_MAX
from coord.mvcc.slicing import run
from coord.node.deals import oldest, queue_table, ready_items, table, tables
from coord.node.deals.table import Caller
from coord.node.deals.tables import UNUSED_S, Tables
from coord.protocol.ops import Op
from coord.protocol.queues.deals import Ask, Dealt, Place, Wanted
from coord.protocol.queues.layout import DELAY_S_MAX, NO_OLD_IDS, Record, delayed_id, timed_id
from tests.mvcc.rig import Rig

EPOCH_S = 1_800_000_000
LEASE = 7
QUEUED, AGAIN, NO_ITEM = ([int(one)] for one in (Dealt.QUEUED, Dealt.ASK_AGAIN, Dealt.NO_ITEM))


class Leader:
    def __init__(self):
        self.rig = Rig()
        self.rig.entry([0, Op.LEASE_GRANT, None, [60, LEASE]], resolved={0: (1, LEASE, 60)})
        self.now = 0.0
        self.tables = Tables(self.rig.machine, lambda: EPOCH_S + self.now)
        self.numbers = count(1)
        self.rig.put(b"q~coord-queue")

    def write(self, puts=(), deletes=()):
        """Make one revision. A put is a key, or a tuple of a key, a value and perhaps a lease."""
        ops = [[Op.PUT, list(one) if isinstance(one, tuple) else [one, b""]] for one in puts]
        ops += [[Op.DELETE_RANGE, [key]] for key in deletes]
        assert self.rig.entry([0, Op.TXN, None, [[], ops, []]], max_txn_ops=1 << 20)[0].ok
        run(self.tables.follow(self.rig.last))

    def new_id(self):
        return timed_id(int((EPOCH_S + self.now) * 1e6) + next(self.numbers))

    def put(self, how_many=1, prefix=b"q/"):
        keys = [prefix + self.new_id() for _ in range(how_many)]
        self.write(keys)
        return keys

    def delay(self, seconds, *, attempts=0, says_s=None):
        item_id = delayed_id(EPOCH_S + self.now + seconds, next(self.numbers))
        record = Record(self.new_id().decode(), attempts, delay_s=says_s or seconds)
        self.write([b"q/" + item_id, (b"q/records/" + item_id, record.encode())])
        return b"q/" + item_id

    def claim(self, key):
        held, owner = b"q/held/item-" + key[-16:], b"q/held/owner-" + key[-16:]
        self.write([(owner, b"", LEASE), held], {key, b"q/records/" + key[-16:]} - {held})
        return held, owner

    def settle(self, after_s=0.0):
        self.now += after_s
        self.tables.expire(self.now)
        while self.tables.due:
            self.tables.step(self.now)

    def ask(
        self, wanted=Wanted.ITEM, keys=(b"q/",), others=(), *, hand=0, hold_ms=500, client=0, is_warned=False, **options
    ):
        """Return the list that gets the answers."""
        answers = []
        ask = Ask(wanted, hand or next(self.numbers), list(keys), list(others), hold_ms, is_warned, client)
        self.tables.give_up(ask.hand)
        self.tables.add(Caller(ask, 1, answers.append, **options))
        self.settle()
        return answers

    def keys(self):
        return [kv[0] for kv in self.rig.range(b"q/", b"q0")[0]]

    def first(self, skipped=()):
        """Return the key that a lone worker gets, after deleting the left-over keys that it is given."""
        while (answer := self.ask(Wanted.ITEM_NOW, others=skipped, hand=10**9)[0])[0] == Dealt.STALE_KEYS:
            self.write(deletes=[b"q/" + name for name, _ in answer[1]])
        return key_of([answer])

    def drain(self):
        keys = []
        while key := self.first():
            keys.append(key)
            self.write(deletes=[key])
        return keys

    def turn(self, *keys, **options):
        return self.ask(Wanted.TURN, keys, **{"hold_ms": 100} | options)


def key_of(answers):
    return b"q/" + answers[-1][1] if answers[-1][0] == Dealt.GRANTED else None


def is_granted(*callers):
    return [answers[-1][0] == Dealt.GRANTED for answers in callers]


def calls_of(work):
    calls = count()
    sys.setprofile(lambda *_: next(calls))
    try:
        work()
    finally:
        sys.setprofile(None)
    return next(calls)


@pytest.fixture
def leader():
    return Leader()


@pytest.fixture
def small_windows(monkeypatch):
    for module, name, value in (
        (ready_items, "_READ_AHEAD", 2), (ready_items, "FOUND_MAX", 8), (oldest, "FOUND_MAX", 8),
        (oldest, "_INTERVALS_MAX", 3), ("coord.mvcc.slicing", "SLICE_WORK", 3),
    ):  # fmt: skip
        monkeypatch.setattr(f"{getattr(module, '__name__', module)}.{name}", value)


# -- the order of items


@pytest.mark.slow
@pytest.mark.usefixtures("small_windows")
@pytest.mark.parametrize("seed", range(25))
def test_ready_items_that_follow_changes_agree_with_a_plain_model(leader, seed):
    random = Random(seed)
    waiting, returned, claims, retries = [], [], {}, {}
    ages = {}
    for _ in range(150):
        match random.choice(["put", "put", "random id", "foreign", "retry", "take", "take", "lose", "remove", "wait"]):
            case "put":
                waiting += leader.put(random.choice([1, 1, 12]))
            case "random id":
                waiting.append(b"q/%s%012x" % (random.choice([b"1234", b"abcd"]), random.getrandbits(48)))
                leader.write(waiting[-1:])
            case "foreign":
                leader.put(random.choice([1, 9]), b"q/%x/" % random.randrange(1 + seed))
                leader.write([(b"q/" + leader.new_id(), b"", LEASE)])
            case "retry":
                seconds = random.choice([1, 3, 1000])
                retries[leader.delay(seconds, attempts=1)] = leader.now + seconds
            case "take":
                due = sorted(key for key, at in retries.items() if at < leader.now)
                key = next(iter(sorted(returned, key=ages.get) + due + waiting), None)
                assert leader.first() == key
                if key:
                    waiting, returned = ([one for one in keys if one != key] for keys in (waiting, returned))
                    retries.pop(key, None)
                    held, claims[held] = leader.claim(key)
                    ages.setdefault(held, len(ages))
            case "lose" if claims:
                returned.append(random.choice(list(claims)))
                leader.write(deletes=[claims.pop(returned[-1])])
            case "remove" if waiting:
                leader.write(deletes=[waiting.pop(random.randrange(len(waiting)))])
            case "wait":
                leader.settle(random.choice([0.7, 0.7, 0.7, 2 * UNUSED_S + 0.1]))


@pytest.mark.usefixtures("small_windows")
@pytest.mark.parametrize("steps", range(1, 12))
def test_an_item_that_is_put_during_a_search_keeps_its_place(leader, steps):
    for nested in (b"q/1/", b"q/a/"):
        leader.put(3, nested)
    keys = leader.put(steps % 4)
    leader.tables.add(Caller(Ask(Wanted.ITEM_NOW, 10**9, [b"q/"], [], 500), 1, [].append))
    for _ in range(steps):
        if leader.tables.due:
            leader.tables.step(0)
    keys += leader.put(10)
    assert leader.drain() == keys


@pytest.mark.usefixtures("small_windows")
def test_more_delayed_items_than_are_kept_come_in_order(leader):
    assert leader.first() is None
    keys = [leader.delay(seconds) for seconds in range(30, 0, -1)]
    assert len(next(iter(leader.tables.open.values())).ready._delayed.ranks) <= 9
    leader.now += 31
    assert leader.drain() == keys[::-1]


def test_delayed_puts_join_the_queue_when_they_are_due_and_retries_go_first(leader):
    (before,) = leader.put()
    delayed, retry = leader.delay(1), leader.delay(2, attempts=1)
    leader.now += 3
    (after,) = leader.put()
    assert leader.drain() == [retry, before, delayed, after]


def test_an_item_that_a_wrong_clock_has_delayed_is_due(leader):
    right = [leader.delay(seconds) for seconds in range(1000, 1040)]
    wrong = [leader.delay(seconds, says_s=5) for seconds in (700, 2 * DELAY_S_MAX)]
    leader.delay(604, says_s=5)
    assert leader.drain() == wrong
    leader.now += 2000
    assert leader.drain()[1:] == right


def test_a_record_that_is_written_after_its_item_still_delays_it(leader):
    assert leader.first() is None
    item_id = delayed_id(EPOCH_S + 5)
    leader.write([b"q/" + item_id])
    leader.write([(b"q/records/" + item_id, Record("0" * 16, delay_s=5).encode())])
    answers = leader.ask()
    leader.settle(4.9)
    assert answers == [QUEUED]
    leader.settle(0.2)
    assert key_of(answers) == b"q/" + item_id


def test_the_record_of_a_missing_delayed_item_is_deleted_only_once_it_is_due(leader):
    leader.write(deletes=[leader.delay(5)])
    assert (leader.first(), len(leader.keys())) == (None, 1)
    leader.now += 6
    assert (leader.first(), leader.keys()) == (None, [])


def test_left_over_keys_are_deleted_a_few_at_a_time(leader):
    leader.write([b"q/held/%s-%016x" % (kind, number) for kind in (b"owner", b"record") for number in range(20)])
    assert leader.first() is None
    assert leader.keys() == []
    leader.write([b"q/held/owner-%d" % number for number in range(20)])
    assert len(leader.ask()[0][1]) == 16


def test_an_owner_without_a_lease_is_named_again_if_its_delete_was_lost(leader):
    (key,) = leader.put()
    leader.write([owner := b"q/held/owner-" + key[-16:]])
    for _ in range(3):
        assert leader.ask() == [[Dealt.STALE_KEYS, [[owner[2:], leader.rig.machine.revision]]]]
    assert leader.first() == key


def test_a_left_over_key_is_given_out_again_if_its_client_has_died(leader):
    leader.write([b"q/held/owner-" + leader.new_id()])
    assert leader.ask()[0][0] == Dealt.STALE_KEYS
    leader.now += 11
    assert (leader.first(), leader.keys()) == (None, [])


def test_large_values_and_records_are_left_out(leader):
    for size, value in ((DEAL_VALUE_BYTES_MAX, bytes(DEAL_VALUE_BYTES_MAX)), (DEAL_VALUE_BYTES_MAX + 1, None)):
        item_id = leader.new_id()
        leader.write([(b"q/held/%s-%s" % (kind, item_id), bytes(size)) for kind in (b"item", b"record")])
        revision = leader.rig.machine.revision
        assert leader.ask()[0][2:] == [[revision, revision, 1, value], value or b"", b""]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["waiting", "delayed", "returned", "running", "nested"])
def test_a_deal_costs_no_more_beside_ten_times_as_many_items(kind):
    def cost(how_many):
        leader = Leader()
        keys = leader.put(how_many, b"q/0/" if kind == "nested" else b"q/") if kind != "delayed" else []
        for _ in range(how_many * (kind == "delayed")):
            leader.delay(1000)
        for key in keys if kind in ("returned", "running") else ():
            leader.write(deletes=leader.claim(key)[1:] * (kind == "returned"))
        leader.put(100)
        leader.first()
        return calls_of(lambda: [leader.write(deletes=[leader.first()]) for _ in range(100)])

    assert cost(1500) < 1.3 * cost(150)


def test_the_first_deal_of_a_long_queue_reads_only_its_front():
    def cost(how_many):
        leader = Leader()
        leader.put(3, b"q/0/")
        for _ in range(how_many // 100):
            leader.put(100)
        return calls_of(leader.first)

    assert cost(5000) < 1.5 * cost(500)


@pytest.mark.usefixtures("small_windows")
def test_a_large_entry_and_many_contenders_of_a_lock_are_read_in_slices(leader):
    leader.ask(Wanted.ITEM_NOW)
    leader.write([(b"q/" + leader.new_id(), b"", LEASE) for _ in range(30)])
    assert len(list(leader.tables.follow(leader.rig.last))) == 10
    keys = leader.put(2)
    leader.settle(UNUSED_S + 1)
    assert leader.drain() == keys


@pytest.mark.usefixtures("small_windows")
def test_a_delayed_item_that_was_given_back_is_forgotten_when_it_goes(leader):
    first = leader.delay(1)
    leader.now += 2
    assert key_of(leader.ask(hand=50)) == first
    for seconds in range(100, 110):
        leader.delay(seconds)
    leader.tables.give_up(50)
    next(iter(leader.tables.open.values()))._offer_returning()
    leader.write(deletes=[first])
    assert leader.first() is None


def test_an_item_is_not_dealt_while_a_worker_has_a_copy_of_it(leader):
    (key,) = leader.put()
    held, owner = leader.claim(key)
    leader.write([key])
    for gone, found in ((b"other", None), (held, None), (owner, key)):
        leader.write(deletes=[gone])
        assert leader.first() == found


def test_the_record_of_an_item_that_was_set_aside_is_not_its_record_in_that_queue(leader):
    item_id = delayed_id(EPOCH_S)
    leader.write([b"q/" + item_id, (b"q/records/" + item_id, Record("0" * 16, attempts=5).encode())])
    assert leader.ask()[0][3] == b""


def test_keys_with_a_lease_are_neither_reported_nor_found(leader):
    item_id = leader.new_id()
    leader.write([(b"q~coord-queue", NO_OLD_IDS), *((b"q/" + one, b"", LEASE) for one in (item_id, b"7" * 16))])
    assert leader.ask() == [QUEUED]
    assert leader.ask(Wanted.PLACES, others=[b"q/" + item_id, b"q/x"]) == [
        [Dealt.GRANTED, [[Place.GONE, b"", 0, b""]] * 2]
    ]


def test_an_old_id_that_is_still_set_aside_was_not_put_back(leader):
    leader.write([(b"q~coord-queue", NO_OLD_IDS), key := b"q/" + b"7" * 16, b"q/set-aside/" + b"7" * 16])
    assert leader.ask() == [[Dealt.FOREIGN_KEY, key, True]]
    assert leader.ask(is_warned=True) == [QUEUED]


def test_a_caller_is_queued_and_counted_once_until_the_tables_are_cleared(leader):
    leader.turn(b"a", b"b")
    assert (leader.turn(b"a", b"b"), leader.tables.load) == ([QUEUED], 1)
    leader.tables.read_again()
    leader.write([b"a"])
    leader.settle()
    leader.settle(1)
    assert leader.tables.load == 0
    leader.ask()
    leader.tables.clear()
    assert (leader.tables.load, leader.tables.open) == (0, {})


def test_writes_elsewhere_wake_no_table(leader):
    leader.ask()
    leader.turn(b"k")
    leader.write([b"q", b"qq/" + leader.new_id(), b"k/1"])
    assert not leader.tables.due


# -- reservations


def test_each_worker_gets_another_item_and_clients_are_served_in_rotation(leader):
    callers = [leader.ask(client=client) for client in (1, 1, 1, 2, 3)]
    assert callers == [[QUEUED]] * 5
    keys = leader.put(4)
    leader.settle()
    assert list(map(key_of, callers)) == [keys[0], keys[3], None, keys[1], keys[2]]


@pytest.mark.parametrize(("hold_ms", "held_s"), [(500, 0.5), (10**9, DEAL_HOLD_S_MAX)])
def test_an_item_that_is_not_taken_in_time_is_dealt_again(leader, hold_ms, held_s):
    keys = leader.put()
    first, second = leader.ask(hold_ms=hold_ms), leader.ask()
    assert leader.tables.wakes_at == held_s
    leader.settle(held_s - 0.01)
    assert second == [QUEUED]
    leader.settle(0.02)
    assert [key_of(first)] == [key_of(second)] == keys


def test_many_frozen_clients_delay_an_item_only_a_few_times(leader):
    for client in range(80):
        leader.ask(client=client)
    live = leader.ask(client=80)
    keys = leader.put()
    for after_s in (0, 0.5, 0.5, 0.5):
        leader.settle(after_s)
    assert [key_of(live)] == keys
    leader.write(deletes=keys)
    callers = [leader.ask(client=client) for client in range(100, 103)]
    leader.put(2)
    leader.settle()
    assert is_granted(*callers).count(True) < 3, "once an item is taken, nobody races"


def test_an_item_that_is_given_back_goes_on_at_once_and_keeps_its_place(leader):
    keys = leader.put(3)
    assert [key_of(leader.ask(hand=50)) for _ in range(2)] == keys[:1] * 2
    leader.tables.give_up(50)
    assert [key_of(leader.ask()) for _ in keys] == keys


def test_a_wait_that_is_replaced_or_given_up_is_told_so(leader):
    first, second = leader.ask(hand=50), leader.ask(hand=50)
    leader.tables.give_up(50)
    assert first == second == [QUEUED, AGAIN]
    assert leader.tables.load == 0


def test_a_single_try_prefers_a_free_item_but_races_for_a_reserved_one(leader):
    keys = leader.put(2)
    leader.ask()
    assert [key_of(leader.ask(Wanted.ITEM_NOW)) for _ in range(3)] == [keys[1], keys[0], keys[1]]
    assert leader.ask(Wanted.ITEM_NOW, others=keys) == [NO_ITEM]


def test_skipped_items_stay_for_the_others(leader):
    keys = leader.put(40)
    assert leader.first(keys[:-1]) == keys[-1]
    assert leader.drain() == keys


def test_only_so_many_items_are_reserved_at_once(leader, monkeypatch):
    monkeypatch.setattr(queue_table, "_RESERVED_MAX", 2)
    keys = leader.put(3)
    callers = [leader.ask() for _ in keys]
    assert is_granted(*callers) == [True, True, False]
    leader.claim(keys[0])
    leader.settle()
    assert key_of(callers[2]) == keys[2]


def test_beyond_the_limit_a_worker_cannot_wait_but_still_gets_a_free_item(leader, monkeypatch):
    monkeypatch.setattr(table, "DEAL_WAITERS_MAX", 3)
    assert leader.ask(keys=[b"x" * 1024]) == leader.ask(keys=[b"y"]) == [QUEUED]
    assert [type(answer) for answer in leader.ask()] == [ResourceExhausted]
    assert leader.put() == [key_of(leader.ask())]


def test_nothing_is_kept_for_queues_and_keys_that_nobody_uses(leader, monkeypatch):
    monkeypatch.setattr(tables, "_UNUSED_QUEUES_MAX", 3)
    waiting = leader.ask()
    for name in (b"a/", b"b/", b"c/", b"d/", b"e/", b"f" * 2000):
        leader.ask(Wanted.ITEM_NOW, [name])
    leader.turn(b"k")
    leader.settle(1)
    assert [key for key, _ in leader.tables.open] == [b"q/", b"c/", b"d/", b"e/"]
    leader.settle(UNUSED_S)
    assert [key for key, _ in leader.tables.open] == [b"q/"]
    keys = leader.put()
    leader.settle()
    assert [key_of(waiting)] == keys


# -- turns


def test_the_next_caller_gets_the_value_that_the_last_has_written(leader):
    leader.write([(b"other", b"o")])
    first, second, third = leader.turn(b"k"), leader.turn(b"k", others=[b"other"]), leader.turn(b"k")
    assert first == [[Dealt.GRANTED, False, [[0, 0, 0, None]]]]
    leader.write([(b"k", b"1")])
    leader.settle()
    assert second == [QUEUED, [Dealt.GRANTED, True, [[4, 4, 1, b"1"], [3, 3, 1, b"o"]]]]
    assert third == [QUEUED]


@pytest.mark.parametrize(("turn_timeout_s", "waits_s"), [(9, 1), (0.2, 0.2)])
def test_an_unused_turn_ends_with_its_time_or_the_timeout_of_the_next_caller(leader, turn_timeout_s, waits_s):
    leader.turn(b"k", hold_ms=1000)
    second = leader.turn(b"k", turn_timeout_s=turn_timeout_s)
    leader.settle(waits_s - 0.01)
    assert second == [QUEUED]
    leader.settle(0.02)
    assert is_granted(second) == [True]


def test_a_caller_with_several_keys_gets_all_at_once_and_is_passed_only_a_few_times(leader):
    leader.turn(b"a", hold_ms=1000)
    both = leader.turn(b"b", b"a")
    later = [leader.turn(b"b") for _ in range(20)]
    for _ in later:
        leader.write([b"b"])
        leader.settle()
    assert is_granted(both, *later) == [False] + [True] * 16 + [False] * 4
    for granted in ([True, False], [True, True]):
        leader.write([b"a"])
        leader.settle()
        assert is_granted(both, later[16]) == granted


@pytest.mark.parametrize(
    ("wanted", "keys", "others"),
    [
        (0, [b"a"], []), (1, [], []), (1, [b"a"], [b"b"]), (2, [b"a", b"b"], []), (3, [], [b"a"]), (3, [b"a"] * 2, []),
        (4, [], []), (5, [], []), (1, ["a"], []), (3, [[]], []), (1, [b""], []), (2, [b"a"], [b"b"] * DEAL_KEYS_MAX),
    ],
)  # fmt: skip
def test_wrong_arguments_are_refused(wanted, keys, others):
    with pytest.raises(InvalidArgument, match="deal takes"):
        Ask(wanted, 1, keys, others, 0).check()
