"""A job's time zone is found, stored and followed on hosts with and without tzdata."""

from __future__ import annotations

import struct
import time
import zoneinfo

import pytest

from coord.client.recipes.jobs.caller import job_of
from coord.client.recipes.jobs.zones import host_zone, offset_s, stored_zone, zone_of

WINTER = 1_800_000_000
SUMMER = 1_815_000_000
BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"


@pytest.fixture(autouse=True)
def zone_files(tmp_path, monkeypatch):
    """The host has one zone's file, whatever is installed."""
    folder = tmp_path / "zoneinfo"
    (folder / "Test").mkdir(parents=True)
    head = b"TZif2" + bytes(15) + struct.pack(">6l", 0, 0, 0, 1, 1, 4)
    types = struct.pack(">lbb", 3600, 0, 0) + b"CET\0"
    data = head + struct.pack(">lb", 10**9, 0) + types + head + struct.pack(">qb", 10**9, 0) + types
    for name in ("Test/Berlin", "localtime"):
        (folder / name).write_bytes(data + f"\n{BERLIN}\n".encode())
    (folder / "Test/Cut").write_bytes(data + f"\n{BERLIN}\nrest".encode())
    (tmp_path / "link").symlink_to(folder / "Test/Berlin")
    monkeypatch.setattr(zoneinfo, "TZPATH", (str(folder),))
    monkeypatch.setenv("TZDIR", str(folder))
    yield
    monkeypatch.undo()
    time.tzset()


def offsets(zone):
    return offset_s(zone.info, WINTER), offset_s(zone.info, SUMMER)


@pytest.mark.parametrize(
    ("setting", "name", "expected"),
    [
        (":{}/link", "Test/Berlin", (3600, 7200)),
        ("{}/zoneinfo/localtime", BERLIN, (3600, 7200)),
        (BERLIN, BERLIN, (3600, 7200)),
        ("XXX9", "XXX9", (-32400, -32400)),
        ("UTC0", "UTC", (0, 0)),
        ("", "UTC", (0, 0)),
        ("Lost/City", "UTC", (0, 0)),
    ],
)
def test_a_host_without_tzdata_follows_the_zone_of_another(monkeypatch, tmp_path, setting, name, expected):
    monkeypatch.setenv("TZ", setting.format(tmp_path))
    time.tzset()
    own = host_zone(WINTER)
    assert (own.name, offsets(own)) == (name, expected)
    monkeypatch.setattr(zoneinfo, "TZPATH", ())
    assert offsets(stored_zone(own.name, own.rule, zone_of("YYY5"))) == expected


@pytest.mark.parametrize(("real", "east_s"), [("XXX-5:30", 19800), ("XXX3", -10800), ("XXX-1", 3600)])
def test_the_c_library_decides_which_zone_a_host_has(monkeypatch, real, east_s):
    monkeypatch.setenv("TZ", real)
    time.tzset()
    monkeypatch.setattr("os.environ", {"TZ": BERLIN})
    own = host_zone(WINTER)
    assert offsets(stored_zone(own.name, own.rule, zone_of("UTC"))) == (east_s, east_s)


def test_a_zones_file_goes_before_its_stored_rule():
    assert zone_of("Test/Berlin").rule == BERLIN
    assert offsets(stored_zone("Test/Berlin", "XXX9", zone_of("UTC"))) == (3600, 7200)
    with pytest.raises(ValueError, match="no time zone"):
        stored_zone("Lost/City", "", zone_of("UTC"))


@pytest.mark.parametrize(
    "name",
    ["", "Berlin", "Test", "Test/Cut", "Test/../Test/Berlin", "localtime", "UTC+2", "XXX24", "XXX1YYY,", "\0", 1],
)
def test_an_unknown_zone_is_refused_with_an_example(name):
    with pytest.raises(ValueError, match=r"'Europe/Berlin'.*tzdata"):
        zone_of(name)


def test_a_job_with_an_id_takes_no_zone():
    with pytest.raises(ValueError, match="a time zone cannot be used with an id"):
        job_of("j", None, "v1", False, time.time, None, "UTC")
