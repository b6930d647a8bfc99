"""How instances are stored, and how one is picked."""

from __future__ import annotations

from contextlib import ExitStack
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from coord.client.recipes import discovery
from coord.client.recipes.cache.contents import CacheState
from coord.client.recipes.discovery import Picker, Service, ServiceView
from coord.client.recipes.registration.instances import (
    Instance,
    decode_instance,
    instance_key,
    service_prefix,
)
from coord.client.responses import Batch
from coord.errors import NoInstance
from coord.protocol.services import DOCUMENT_BYTES_MAX, encode_document
from coord.types import Event, EventType, KeyValue, LeaseId, Revision


def pair(lease: int, value: bytes, key: bytes | None = None, created: int = 5, modified: int = 0) -> KeyValue:
    name = instance_key("api", lease) if key is None else key
    return KeyValue(name, Revision(created), Revision(modified or created), 1, LeaseId(lease), value)


REVISIONS = count(100)


def an_instance(lease: int, address: str, created: int = 0, modified: int = 0, **metadata: Any) -> KeyValue:
    return pair(lease, encode_document(address, metadata), None, created or next(REVISIONS), modified)


class View(ServiceView):
    def __init__(self) -> None:
        self.now = 10.0
        super().__init__(Service("api", Random(1), lambda: self.now), "")
        self.show()

    def show(self, *kvs: KeyValue) -> bool:
        return self._service.follow(SimpleNamespace(state=CacheState({kv.key: kv for kv in kvs}), is_live=True))

    @property
    def addresses(self) -> list[str]:
        return [instance.address for instance in self]


def test_an_instance_reads_as_it_was_written() -> None:
    assert instance_key("api", 0x6948ABC) == b"api/instance/6948abc"
    document = encode_document("10.0.0.5:80", {"zone": "ä", "weight": 3})
    assert document == '{"address":"10.0.0.5:80","metadata":{"zone":"ä","weight":3}}'.encode()
    assert encode_document("[::1]:80", None) == encode_document("[::1]:80", {}) == b'{"address":"[::1]:80"}'
    instance = decode_instance(b"api/instance/", pair(7, document))
    assert instance == Instance("10.0.0.5:80", {"zone": "ä", "weight": 3})
    assert instance is not None
    assert (instance.key, instance.lease, instance.revision, str(instance)) == (b"api/instance/7", 7, 5, "10.0.0.5:80")
    with pytest.raises(TypeError):
        instance.metadata["zone"] = "b"  # type: ignore[index]
    assert len({instance, Instance("10.0.0.5:80")}) == 2


@pytest.mark.parametrize("service", ["", "/", "/api", "api/", "a" * 1025])
def test_invalid_service_names_are_refused(service: str) -> None:
    with pytest.raises(ValueError, match="is not a valid service name"):
        service_prefix(service)


def test_invalid_addresses_and_metadata_are_refused() -> None:
    for address in ("", "a b", "a\nb", "a\0", "x" * 1025, "\ud800"):
        with pytest.raises(ValueError, match="address"):
            encode_document(address, None)
    with pytest.raises(TypeError, match="an address must be str, not bytes"):
        encode_document(b"10.0.0.5:80", None)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="metadata keys must be str, not int: 1"):
        encode_document("a", {1: "b"})  # type: ignore[dict-item]
    with pytest.raises(TypeError, match=r"metadata must be serializable as JSON: .*bytes"):
        encode_document("a", {"b": b"c"})
    for value in (float("nan"), "\ud800"):
        with pytest.raises(ValueError, match="metadata must be serializable as JSON"):
            encode_document("a", {"b": value})
    with pytest.raises(ValueError, match=f"{DOCUMENT_BYTES_MAX} are allowed"):
        encode_document("a", {"b": "c" * DOCUMENT_BYTES_MAX})


@pytest.mark.parametrize(
    "kv",
    [
        pair(0, b'{"address":"a"}', b"api/instance/0"),
        pair(7, b'{"address":"a"}', b"api/instance/07"),
        pair(7, b'{"address":"a"}', b"api/instance/8"),
        pair(7, b'{"address":"a"}', b"api/instance/b/7"),
        pair(0xAB, b'{"address":"a"}', b"api/instance/AB"),
        pair(7, b'{"address":"a"}', b"api/7"),
        pair(7, b""),
        pair(7, b"10.0.0.5:80"),
        pair(7, b"\xff"),
        pair(7, b'"address"'),
        pair(7, b"[1]"),
        pair(7, b"7"),
        pair(7, b"{}"),
        pair(7, b'{"address":7}'),
        pair(7, b'{"address":""}'),
        pair(7, b'{"address":"a\\n"}'),
        pair(7, b'{"address":"a","metadata":[1]}'),
        pair(7, b"[" * 60_000),
        pair(7, b'{"address":"a","more":"%s"}' % (b"x" * DOCUMENT_BYTES_MAX)),
    ],
    ids=lambda kv: f"{kv.key[:20]!r} {kv.value[:24]!r}",
)
def test_keys_that_are_no_instances_are_ignored(kv: KeyValue) -> None:
    assert decode_instance(b"api/instance/", kv) is None
    view = View()
    view.show(kv, an_instance(9, "b"))
    assert view.addresses == ["b"]


def test_unknown_fields_of_an_instance_are_ignored() -> None:
    assert decode_instance(b"api/instance/", pair(7, b'{"address":"a","metadata":null,"more":[1]}')) == Instance("a")


def test_an_address_is_shown_once_as_its_newest_registration_has_it() -> None:
    view = View()
    assert view.show(an_instance(7, "a", created=5, zone="old"), an_instance(8, "b", created=6))
    assert view.version == 1
    # The instance has restarted, and its old lease has not expired yet.
    assert view.show(
        an_instance(7, "a", created=5, zone="old"), an_instance(8, "b", 6), an_instance(9, "a", 7, zone="new")
    )
    assert view.addresses == ["a", "b"]
    assert view.instances[0].metadata == {"zone": "new"}
    # The old key expires, which changes nothing in the view.
    assert not view.show(an_instance(8, "b", created=6), an_instance(9, "a", created=7, zone="new"))
    assert view.version == 2
    # The instance registers again with a new lease: it is the same instance under another key.
    assert not view.show(an_instance(8, "b", created=6), an_instance(10, "a", created=8, zone="new"))
    assert view.instances[0].key == b"api/instance/a"
    assert view.show(an_instance(8, "b", created=6), an_instance(10, "a", created=8, modified=9, zone="newer"))
    assert view.instances[0].metadata == {"zone": "newer"}


def test_round_robin_skips_no_instance_when_the_list_changes() -> None:
    view = View()
    view.show(*(an_instance(number, address) for number, address in enumerate("aceg", 1)))
    turn = [view.pick().address for _ in range(8)]
    assert sorted(turn[:4]) == ["a", "c", "e", "g"]
    assert turn[4:] == turn[:4]
    while view.pick().address != "c":
        pass
    view.show(*(an_instance(number, address) for number, address in enumerate("abdeg", 1)))
    assert [view.pick().address for _ in range(6)] == ["d", "e", "g", "a", "b", "d"]
    firsts = set()
    for seed in range(20):
        firsts.add(Picker(Random(seed)).pick(view.instances, "round_robin", None))
    assert len(firsts) > 2, "clients that start together begin with different ones"


def test_random_and_least_used() -> None:
    view = View()
    view.show(*(an_instance(number, address) for number, address in enumerate("abc", 1)))
    assert {view.pick("random").address for _ in range(50)} == {"a", "b", "c"}
    with view.use() as first, view.use() as second:
        third = view.pick("least_used")
        assert {first.address, second.address, third.address} == {"a", "b", "c"}
        with view.use() as also_third:
            assert also_third == third
            counted = [view.use() for _ in range(2)]
            # `use()` counts an instance only once its block is entered.
            assert len(counted) == 2
            with pytest.raises(ZeroDivisionError), view.use():
                raise ZeroDivisionError
        assert view.pick("least_used") == third
        # An instance that disappears during its block is given back as usual.
        view.show(an_instance(9, "z"))
    view.show(*(an_instance(number, address) for number, address in enumerate("abc", 1)))
    assert len({view.pick("least_used").address for _ in range(3)}) == 3
    with pytest.raises(ValueError, match="unknown policy 'fastest'"):
        view.pick("fastest")  # type: ignore[arg-type]


def test_where_filters_the_instances_and_no_match_is_a_clear_error() -> None:
    view = View()
    with pytest.raises(NoInstance, match="no instance of api is registered"):
        view.pick()
    view.show(an_instance(1, "a", zone="x"), an_instance(2, "b", zone="y"))
    for _ in range(3):
        assert view.pick(where=lambda instance: instance.metadata["zone"] == "y").address == "b"
    with pytest.raises(NoInstance, match="no instance of api matches: 2 are registered"):
        view.use(where=lambda instance: False)
    view.show()
    view._service.mark_stale()
    view.now += 2.5
    view._service.mark_stale()
    assert (view.is_stale, view.stale_since) == (True, 10.0)
    with pytest.raises(NoInstance, match=r"at the last contact with the cluster, 2\.5 s ago"):
        view.pick()
    view.show()
    assert (view.is_stale, view.stale_since) == (False, None)


def write(cache: CacheState, *events: Event) -> CacheState:
    cache.apply([Batch(Revision(cache.revision + 1), events)])
    return cache


@pytest.mark.parametrize("seed", range(5))
def test_the_list_follows_any_series_of_events(seed: int) -> None:
    random = Random(seed)
    view, cache = View(), CacheState()

    def an_event() -> Event:
        kv = an_instance(random.randint(1, 12), random.choice("abcdefgh"), zone=random.choice("xy"))
        spoiled = pair(kv.lease, b"no instance")
        return random.choice(
            [*3 * [Event(EventType.PUT, kv)], Event(EventType.DELETE, kv), Event(EventType.PUT, spoiled)]
        )

    for _ in range(200):
        before, version = {one.address: one for one in view}, view.version
        changes = view._service.update(write(cache, *(an_event() for _ in range(random.randrange(4)))))
        oldest_first = sorted(cache.kvs.values(), key=lambda kv: kv.create_revision)
        after = {one.address: one for kv in oldest_first if (one := decode_instance(b"api/instance/", kv))}
        assert [(one, one.key) for one in view] == [(after[address], after[address].key) for address in sorted(after)]
        assert changes == {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}
        assert view.version == version + bool(changes)
        assert view._service._by_address.keys() == after.keys()


def test_a_change_decodes_and_compares_only_its_own_instance(monkeypatch: pytest.MonkeyPatch) -> None:
    view = View()
    cache = CacheState({kv.key: kv for kv in (an_instance(lease, f"host-{lease}") for lease in range(1, 100))})
    view._service.update(cache)
    seen = []
    monkeypatch.setattr(discovery, "decode_instance", lambda *given: seen.append("decoded") or decode_instance(*given))
    monkeypatch.setattr(Instance, "__ne__", lambda *_: seen.append("compared") or True)
    assert list(view._service.update(write(cache, Event(EventType.PUT, an_instance(7, "host-7", zone="x"))))) == [
        "host-7"
    ]
    assert seen == ["decoded", "compared"]


def test_a_pick_looks_at_few_instances_among_many() -> None:
    class Counted(list[Instance]):
        looks = 0

        def __getitem__(self, place: Any) -> Any:
            self.looks += 1
            return super().__getitem__(place)

        def __iter__(self) -> Any:
            raise AssertionError("the pick walks through all instances")

    instances = Counted(Instance(f"{number:04}") for number in range(1000))
    picker = Picker(Random(1))
    with ExitStack() as blocks:
        for policy in 30 * ("least_used", "round_robin", "random"):
            blocks.enter_context(picker.using(picker.pick(instances, policy, None)))
    assert instances.looks <= 90 * 12


def test_the_least_used_are_taken_in_turn_when_all_are_in_use() -> None:
    view = View()
    view.show(*(an_instance(number, address) for number, address in enumerate("abcd", 1)))
    with ExitStack() as blocks:
        for address in "abbccd":
            blocks.enter_context(view.use(where=Instance(address).__eq__))
        assert [view.pick("least_used").address for _ in range(4)] == list("adad")
