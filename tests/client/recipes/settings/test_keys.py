"""A setting has the value that was written, in whichever key of its class that stands."""

import json
import logging
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple, NewType
from zoneinfo import ZoneInfo

import attrs
import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field, SecretStr

from coord.client.recipes.schema.keys import Schema
from coord.client.recipes.settings import SettingsLoader
from coord.types import KeyValue

Name = NewType("Name", str)
type Mode = Literal["fast", "1"]
type Pair[First, Second] = tuple[Second, First]
type Same[Kind] = Kind
type Tree = list[Tree] | int
type Broken = Undefined  # noqa: F821


class Address(NamedTuple):
    host: str
    port: int = 80


class Level(Enum):
    LOW = "1"
    HALF = 0.5


class Text(str):
    pass


class Count(int):
    pass


class Minutes(timedelta):
    def __new__(cls, minutes):
        return super().__new__(cls, minutes=minutes)


class Cents(Decimal):
    def __new__(cls, cents):
        return super().__new__(cls, f"{cents / 100:.2f}")


class Pause(timedelta):
    def __new__(cls, days=0, seconds=0):
        return super().__new__(cls, days, seconds)


class ParsedAddress(Address):
    def __new__(cls, text):
        return super().__new__(cls, *text.split(":"))


def read(kind, **keys):
    return Schema(kind).build({name.replace("__", "/"): text.encode() for name, text in keys.items()})


def value_of(hint, text):
    return read(make_dataclass("One", [("it", hint)], module=__name__), it=text).it


@pytest.mark.parametrize(
    ("hint", "text", "value"),
    [
        (Decimal, "20.10", Decimal("20.10")),
        (Decimal | None, "0.1234567890123456789012345", Decimal("0.1234567890123456789012345")),
        (list[Decimal], '[19.99, 3, "1.0"]', [Decimal("19.99"), Decimal(3), Decimal("1.0")]),
        (Fraction, "0.1", Fraction(1, 10)),
        (float | Decimal, "0.5", 0.5),
        (Any, '[0.5, {"a": 1e2}]', [0.5, {"a": 100.0}]),
        (dict, '{"a": 0.5}', {"a": 0.5}),
        (str, "1.10", "1.10"),
        (str, "null", "null"),
        (str, "NaN", "NaN"),
        (str, '"quoted"', "quoted"),
        (str | None, "null", None),
        (str | None, '{"a": 1}', '{"a": 1}'),
        (int | str, "5", 5),
        (Name, "123456", "123456"),
        (Text, "1.10", Text("1.10")),
        (Count, "2.0", Count(2)),
        (Path, "2027\n", Path("2027")),
        (Level, "1", Level.LOW),
        (Level, "0.5", Level.HALF),
        (Mode, "1", "1"),
        (Mode | None, "fast", "fast"),
        (Literal["true", "auto"], "true", "true"),
        (Literal[0.5], "0.5", 0.5),
        (Final[int], "5", 5),
        ("Final[int]", "5", 5),
        (Annotated[Name, "note"], "5", "5"),
        (Pair[int, str], '["a", 1]', ("a", 1)),
        (Same[Decimal], "1.0", Decimal("1.0")),
        (Tree, "[1, [2]]", [1, [2]]),
        (frozendict[str, float], '{"a": 1}', frozendict(a=1.0)),
        (deque[float], "[1]", deque([1.0])),
        (Address, '["db", 5]', Address("db", 5)),
        (Address, '{"host": "db"}', Address("db")),
        (Address, "db", Address("db")),
        (ParsedAddress, "db:5", ParsedAddress("db:5")),
        (Minutes, "5", Minutes(5)),
        (Cents, "5", Cents(5)),
        (Cents, "12345678901234567801.0", Decimal("123456789012345678.01")),
        (Pause, "5", Pause(seconds=5)),
        (timedelta, "30", timedelta(seconds=30)),
        (timedelta, "0.25", timedelta(milliseconds=250)),
        (timedelta, "1h30m", timedelta(minutes=90)),
        (timedelta | None, '"30s"', timedelta(seconds=30)),
        (list[timedelta], '[1, "PT2S"]', [timedelta(seconds=1), timedelta(seconds=2)]),
    ],
    ids=str,
)
def test_a_value_is_converted_from_its_text(hint, text, value):
    assert repr(value_of(hint, text)) == repr(value)


@pytest.mark.parametrize("text", ["PT30S", "-PT1.5M", "P1Y2M3W4DT5H6M7S", "P1D", "45", "-0.5"])
def test_a_duration_is_that_of_pydantic(text):
    assert value_of(timedelta, text) == read(pydantic.create_model("Model", it=(timedelta, ...)), it=text).it


@pytest.mark.parametrize(
    ("hint", "text"),
    [
        (ZoneInfo, "Europe/Berln"),
        (ZoneInfo | None, "Europe/Berln"),
        *((timedelta, text) for text in ("true", "P", "PT", "P1S", "soon", "nan", "1e99", "[1]")),
        *((Decimal, text) for text in ("true", "[0, [1], 0]", "sNaN")),
        (datetime, "1701011200000"),
        (Count, "1.5"),
        (Text, "null"),
        (Path, "null"),
        (Address, '["db", 5, 6]'),
        (Address, '["db", "http"]'),
        (Address, "null"),
        (deque[str], "abc"),
        (Mode, "slow"),
        (int, "1.0"),
    ],
    ids=str,
)
def test_any_error_is_an_invalid_value(hint, text):
    with pytest.raises(ValueError, match=r"^it: \S[^\n]+$"):
        value_of(hint, text)


@dataclass
class NeedsCallback:
    callback: Callable[[], None]


@pytest.mark.parametrize(
    "hint",
    ["Undefined", "list[Undefined]", "no.such", Broken, bytes, bytes | None, Callable, Iterable[int], NeedsCallback],
    ids=str,
)
def test_a_type_that_cannot_be_read_is_refused_at_once_only_without_a_default(hint):
    with pytest.raises(TypeError, match=r"One cannot hold settings, because of its field it: .*give it a default"):
        Schema(make_dataclass("One", [("it", hint)]))
    kind = make_dataclass("One", [("rate", "int"), ("it", hint, None)])
    assert read(kind, rate="5") == kind(5)
    with pytest.raises(ValueError, match=r"^it: "):
        read(kind, rate="5", it="[1]")


def test_annotations_are_resolved_one_by_one_where_they_were_declared():
    @dataclass
    class Deferred:
        class Inner(Enum):
            A = "a"

        inner: Inner
        date: date = date.min
        scale: InitVar[float] = 1
        checker: Undefined = None  # noqa: F821

    child = make_dataclass("Child", [], bases=(make_dataclass("Base", [("at", "Path")], module=__name__),), module="os")
    assert read(child, at="a").at == Path("a")
    assert read(Deferred, inner="a", scale="2") == Deferred(Deferred.Inner.A)
    named = make_dataclass("Named", [("date", "date", None)], module=__name__)
    assert read(named, date="2027-01-01").date == date(2027, 1, 1)


@pytest.mark.parametrize(
    ("declared", "config", "keys"),
    [
        (Field(0, validation_alias=AliasChoices("rate", "rps")), {}, ["rate", "rps"]),
        (Field(0, alias="max-rate"), {}, ["max-rate"]),
        (Field(0, alias="from"), {"populate_by_name": True}, ["from", "rate"]),
        (Field(0, alias="from"), {"validate_by_name": True, "validate_by_alias": False}, ["rate"]),
        (Field(0, validation_alias=AliasPath("limits", "rate")), {}, ["limits/rate"]),
        (0, {"alias_generator": str.upper, "defer_build": True}, ["RATE"]),
    ],
)
def test_a_model_takes_all_its_aliases_and_no_other_names(declared, config, keys):
    kind = pydantic.create_model("Model", __config__=ConfigDict(extra="forbid", **config), rate=(int, declared))
    for name in ("rate", "rps", "max-rate", "from", "limits/rate", "RATE"):
        assert read(kind, **{name: "5"}).rate == (5 if name in keys else 0), name


def test_an_alias_path_leads_through_the_value_of_a_key():
    class Model(BaseModel):
        first: int = Field(validation_alias=AliasPath("ports", 0))
        low: int = Field(validation_alias=AliasPath("range", "low"))
        high: int = Field(validation_alias=AliasPath("range", "high"))

    found = read(Model, ports="[1, 2]", range='{"low": 3, "high": 4}', range__high="5")
    assert (found.first, found.low, found.high) == (1, 3, 5)


class Login(BaseModel, strict=True):
    password: SecretStr
    ports: tuple[int, ...] = ()


class Strict(BaseModel, strict=True):
    day: date = date.min
    level: Level = Level.LOW
    rate: int = 0
    price: Decimal = Decimal(0)
    pin: Annotated[str, Field(min_length=2)] = "00"
    login: Login = Login(password=SecretStr("default"), ports=(1,))


def test_a_strict_model_takes_what_it_takes_from_json():
    found = read(Strict, day="2027-01-01", level="1", rate="1", price="20.10", pin="123", login__ports="[2]")
    assert (found.day, found.level, found.rate, str(found.price)) == (date(2027, 1, 1), Level.LOW, 1, "20.10")
    assert (found.pin, found.login.ports, found.login.password.get_secret_value()) == ("123", (2,), "default")
    assert read(Strict, login__password="123456").login == Login(password=SecretStr("123456"), ports=(1,))
    for wrong in ('"5"', "1.5"):
        with pytest.raises(ValueError, match=r"^rate: Input should be a valid integer"):
            read(Strict, rate=wrong)


def test_a_class_that_is_made_from_text_gets_digits_as_text():
    class Release:
        def __init__(self, name: str):
            self.name = name

    assert value_of(SecretStr, "123456").get_secret_value() == "123456"
    assert value_of(Release, "1.10").name == "1.10"


def test_a_validator_of_a_text_gets_json():
    joined = Annotated[str, pydantic.BeforeValidator(",".join)]
    assert read(pydantic.create_model("Model", it=(joined, ...)), it='["a", "b"]').it == "a,b"


def test_other_classes_of_pydantic():
    @pydantic.dataclasses.dataclass
    class Record:
        rate: int = Field(1, gt=0, alias="max-rate")

    class WithInit(BaseModel):
        rate: int

        def __init__(self, half: int, _option: int = 0, **others):
            super().__init__(rate=2 * half + _option)

    class Incomplete(BaseModel):
        it: "Undefined"  # noqa: F821, UP037

    assert read(Record, **{"max-rate": "5"}).rate == 5
    assert read(WithInit, half="2", _option="1").rate == 4
    with pytest.raises(TypeError, match=r"Incomplete cannot hold settings.*Undefined"):
        Schema(Incomplete)


@dataclass(frozen=True)
class Database:
    host: str = "localhost"
    port: int = 5432
    standby: Address | None = None


@dataclass(frozen=True)
class OfDataclasses:
    db: Database = field(default_factory=lambda: Database(port=1))


@attrs.frozen
class OfAttrs:
    db: Database | None = attrs.Factory(lambda: Database(port=1))


class OfPydantic(BaseModel):
    db: Database = Database(port=1)


@pytest.mark.parametrize("kind", [OfDataclasses, OfAttrs, OfPydantic])
@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({"db/unknown": "1", "db/host/deeper": "1", "db/": "1", "other/host": "a"}, Database(port=1)),
        ({"db/host": "123"}, Database("123", 1)),
        ({"db": '{"host": "a", "port": 2}', "db/host": "b"}, Database("b", 2)),
        ({"db": "{}", "db/host": "b"}, Database("b")),
        ({"db": "null", "db/host": "b"}, Database("b", 1)),
        ({"db/standby/host": "s"}, Database(port=1, standby=Address("s"))),
        ({"db": '{"standby": ["s", 2]}', "db/standby/port": "3"}, Database(standby=Address("s", 3))),
    ],
)
def test_a_deeper_key_sets_one_field_of_a_nested_class(kind, keys, expected):
    assert read(kind, **keys).db == expected


def test_a_deeper_key_wins_over_another_alias():
    class Limits(BaseModel):
        rate: int = Field(0, validation_alias=AliasChoices("rate", "rps"))

    kind = make_dataclass("App", [("limits", Limits)])
    assert read(kind, limits='{"rate": 1}', limits__rps="2").limits.rate == 2
    assert read(kind, limits__rate="1", limits__rps="2").limits.rate == 1


@pytest.mark.parametrize("keys", [{"db/port": "high"}, {"db": "5", "db/port": "1"}])
def test_a_wrong_nested_value_is_named(keys):
    with pytest.raises(ValueError, match=r"^db(: port: | has keys below it)"):
        read(OfDataclasses, **keys)


@dataclass
class Chain:
    next: Chain | None = None
    size: int = 0


def test_a_class_may_contain_itself():
    assert read(Chain, next__next__size="1", **{"next/" * 5000 + "size": "2"}) == Chain(Chain(Chain(size=1)))


def pairs(**keys):
    named = {b"app/" + name.replace("__", "/").encode(): text.encode() for name, text in keys.items()}
    return {key: KeyValue(key, 1, 1, 1, 0, value) for key, value in named.items()}


def test_the_cache_file_keeps_the_keys_that_any_of_its_classes_reads(tmp_path):
    class Aliased(BaseModel):
        rate: int = Field(0, alias="max-rate")

    file = tmp_path / "settings.json"
    kvs = pairs(db__host="a", users__ann="secret", other="1", **{"max-rate": "5", "un-read": "1"})
    for kind in OfDataclasses, Aliased:
        SettingsLoader("app", kind, file).load_first(kvs)
    assert json.loads(file.read_text())["values"] == {"db/host": "a", "max-rate": "5", "other": "1"}
    loader = SettingsLoader("app", OfDataclasses, file)
    assert loader.load_last_known(ValueError())
    assert loader.current.db.host == "a"


def test_a_typo_in_a_nested_key_gets_a_warning(caplog):
    with caplog.at_level(logging.WARNING, "coord"):
        SettingsLoader("app", OfDataclasses, None).load_first(pairs(db__hots="a", db__port="1", cache__hots="a"))
    [warning] = caplog.messages
    assert warning.startswith("the key app/db/hots is ignored")
    assert warning.endswith("did you mean app/db/host?")


def test_an_attribute_hides_no_built_in_type():
    @attrs.frozen
    class Options:
        labels: "dict[str, list[int]]"  # noqa: UP037
        list: bool = False

        def dict(self): ...

    assert read(Options, labels='{"a": [1]}').labels == {"a": [1]}


def test_a_validator_of_a_decimal_gets_a_number():
    rounded = Annotated[Decimal, pydantic.BeforeValidator(lambda price: round(price, 2))]
    kind = pydantic.create_model("Model", it=(rounded, ...))
    assert str(read(kind, it="12345678901234567890.123").it) == "12345678901234567890.12"
    with pytest.raises(ValueError, match=r"^it: "):
        value_of(Decimal, "1e" + "9" * 30)


def test_a_nested_class_derives_its_other_fields_from_a_deeper_key():
    @attrs.frozen
    class Server:
        host: str
        port: int = 1
        wait_s: float = attrs.field(default=5000, converter=lambda ms: ms / 1000)
        url: str = attrs.Factory(lambda self: f"{self.host}:{self.port}", takes_self=True)

    kind = make_dataclass("App", [("db", Server, Server("a", 2)), ("fixed", Server, Server("a", url="given"))])
    assert read(kind, db__host="b", fixed__host="b") == kind(Server("b", 2), Server("b", url="given"))


def test_a_key_below_an_incomplete_model_is_ignored():
    class Incomplete(BaseModel):
        it: "Undefined"  # noqa: F821, UP037

    kind = make_dataclass("App", [("db", Incomplete | None, None)])
    assert read(kind, db__it="1") == kind()


class Server(BaseModel):
    model_config = ConfigDict(validate_by_name=True)
    host: str = Field("none", alias="hostname")
    port: int = 0


@dataclass
class FactoryOfDataclass:
    other: list = field(default_factory=list)
    server: Server = field(default_factory=lambda: Server(port=7))


@attrs.frozen
class FactoryOfAttrs:
    other: list = attrs.Factory(list)
    _server: Server = attrs.Factory(lambda: Server(port=7))
    server = property(lambda self: self._server)


class FactoryOfModel(BaseModel):
    server: Server = Field(default_factory=lambda: Server(port=7))


@pytest.mark.parametrize("kind", [FactoryOfDataclass, FactoryOfAttrs, FactoryOfModel])
def test_a_deeper_key_keeps_the_other_fields_of_a_default_from_a_factory(kind):
    assert read(kind, server__host="db").server == Server(host="db", port=7)


def test_the_items_of_a_collection_must_be_readable_too():
    with pytest.raises(TypeError, match="cannot be read"):
        Schema(make_dataclass("Blobs", [("blobs", tuple[bytes, ...])]))
