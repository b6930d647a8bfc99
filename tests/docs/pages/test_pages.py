"""Generated pages are up to date, links work, and the samples in configs/ are valid."""

import configparser
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from coord.config import OPTIONS, ServeConfig, load
from coord.protocol.peer.release import known_by
from docs.make import PAGES as MADE

ROOT = Path(__file__).parents[3]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("bench/*.md"), *ROOT.glob("docs/**/*.md")])
SOURCES = [
    str(path) for top in ("src", "tests", "simulators", "bench", "docs", "scripts") for path in (ROOT / top).rglob("*")
]
LINK = re.compile(r"\[[^\]]*\]\(([^)\s#]*)(?:#([^)]*))?\)")
HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)
CODE = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)


@pytest.mark.slow
@pytest.mark.parametrize("path", MADE, ids=lambda path: path.name)
def test_generated_pages_are_current(path: Path) -> None:
    assert path.read_text(encoding="utf-8") == MADE[path](), "run `make docs`"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_no_link_between_pages_is_broken(page: Path) -> None:
    targets = [link for link in LINK.findall(page.read_text(encoding="utf-8")) if "://" not in link[0]]
    broken = [link for link in targets if not is_there(page.parent / link[0] if link[0] else page, link[1])]
    assert not broken


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_source_files_that_a_page_names_exist(page: Path) -> None:
    named = re.findall(r"`((?:\w+/)+\w+\.(?:py|cddl))`", page.read_text(encoding="utf-8"))
    assert not [name for name in named if not any(path.endswith(f"/{name}") for path in SOURCES)]


def is_there(path: Path, anchor: str) -> bool:
    """Return whether a file exists, and has a heading for the anchor. Anchors are formed as on GitHub."""
    if not anchor or not path.exists():
        return path.exists()
    headings = HEADING.findall(CODE.sub("", path.read_text(encoding="utf-8")))
    texts = [LINK.sub(lambda link: link[0].partition("]")[0], heading).lower() for heading in headings]
    return anchor in {re.sub(r"[^\w\- ]", "", text).replace(" ", "-") for text in texts}


OF_UPGRADES = ROOT / "CHANGELOG.md", *ROOT.glob("docs/**/upgrades.md")
NOT_PROSE = re.compile(
    r"^```.*?^```|^    [^\n]*|`[^`\n]*`|<!-- figures.*?end of figures -->|^#+ coord upgrade.*?(?=^#+ coord )",
    re.MULTILINE | re.DOTALL,
)
NUMBER = re.compile(r"(?<![\w.])(?:0\.[1-9]\d?|1\.\d)(?:\.0)?(?!\.?\d|\s(?:[mµ]?s|[KMG]iB|%|TTL|to [\d.]+ s)(?!\w))")
"""Matches 0.4 and 0.4.0, unless a unit follows. A number such as 0.8.7 is the version of another project."""


def named_releases(text: str) -> list[str]:
    """Return the releases that a text names. Today's counts too, because "since" it speaks of those before."""
    return [found[0] for found in NUMBER.finditer(NOT_PROSE.sub("", text)) if known_by(found[0])]


def test_a_release_is_told_from_a_measure() -> None:
    assert named_releases("Workers of 0.4, 0.5's clients, and coord 0.3.0.") == ["0.4", "0.5", "0.3.0"]
    assert named_releases("From 0.9 to 0.10, or 0.10.0 and 1.0.") == ["0.9", "0.10", "0.10.0", "1.0"]
    assert not named_releases("0.5 s, 0.3 to 1 s, 0.3 GiB, 0.25, 0.8.7, 10.0.0.1, `--cpus 0.2`")


def test_releases_are_named_only_in_the_changelog_and_under_upgrades() -> None:
    named = {page: named_releases(page.read_text(encoding="utf-8")) for page in PAGES if page not in OF_UPGRADES}
    assert not {str(page.relative_to(ROOT)): found for page, found in named.items() if found}, "see docs/upgrades.md"


def test_the_rules_page_says_where_its_safety_rules_end() -> None:
    page = (ROOT / "docs/internals/rules.md").read_text(encoding="utf-8")
    numbers = [int(number) for number in re.findall(r"^### S(\d+):", page, re.MULTILINE)]
    assert numbers == sorted(numbers)
    assert f"- S1 to S{numbers[-1]}:" in page


SHOWN_AS_DEFAULT = {
    "listen-client-urls",
    "listen-peer-urls",
    "initial-cluster-token",
    "initial-cluster-state",
    "heartbeat-interval",
    "election-timeout",
    "snapshot-count",
    "corrupt-check-time",
    "quota-backend-bytes",
    "max-request-bytes",
    "max-txn-ops",
    "watch-progress-notify-interval",
    "auto-compaction-mode",
    "finish-upgrade-after",
    "insecure",
    "auth-token-ttl",
    "ui",
    "log-level",
    "log-format",
}


def no_file(path: str) -> str:
    raise FileNotFoundError(path)


def uncommented(text: str) -> str:
    """Return the sample with its commented-out options enabled."""
    return re.sub(r"^# (?=[a-z-]+ = )", "", text, flags=re.MULTILINE)


def test_the_sample_configuration_is_valid_unchanged() -> None:
    config = load({"config-file": "configs/coord.toml"}, {}, lambda path: (ROOT / path).read_text(encoding="utf-8"))
    assert config.data_dir == "/var/lib/coord"
    assert (config.auto_compaction_mode, config.auto_compaction_retention) == ("periodic", 86_400_000)
    assert config.backup_dir == "/var/lib/coord-backups"
    assert config.auto_compaction_before_quota
    assert not ServeConfig().auto_compaction_before_quota


def test_the_sample_configuration_shows_real_options_and_their_defaults() -> None:
    text = uncommented((ROOT / "configs" / "coord.toml").read_text(encoding="utf-8"))
    document = tomllib.loads(text)
    assert document.keys() == {option.name for option in OPTIONS} - {"config-file"}, "every option is in the sample"
    examples = {
        name: value
        for name, value in document.items()
        if name not in {"initial-cluster", "initial-advertise-peer-urls"}
    }
    config = load(examples, {}, no_file)
    default = ServeConfig()
    for option in OPTIONS:
        if option.name in SHOWN_AS_DEFAULT:
            assert getattr(config, option.attribute) == getattr(default, option.attribute), option.name


def service() -> configparser.SectionProxy:
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.optionxform = str  # type: ignore[assignment,method-assign]
    unit.read(ROOT / "configs" / "coord.service")
    return unit["Service"]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("Type", "notify"),
        ("WatchdogSec", "10"),
        ("Restart", "on-failure"),
        ("RestartPreventExitStatus", "78"),
        ("RestartForceExitStatus", "SIGHUP"),
        ("LogRateLimitIntervalSec", "1s"),
        ("LogRateLimitBurst", "10000000"),
        ("KillMode", "mixed"),
        ("DynamicUser", "yes"),
        ("StateDirectory", "coord coord-backups"),
        ("StateDirectoryMode", "0700"),
        ("NoNewPrivileges", "yes"),
        ("ProtectSystem", "strict"),
        ("PrivateDevices", "yes"),
        ("MemoryDenyWriteExecute", "yes"),
        ("CapabilityBoundingSet", ""),
    ],
)
def test_the_systemd_unit_is_supervised_and_hardened(key: str, value: str) -> None:
    assert service()[key] == value


def test_the_systemd_unit_runs_serve_with_valid_flags() -> None:
    command = service()["ExecStart"].split()
    assert command[1:2] == ["serve"]
    flags = {word.removeprefix("--"): "x" for word in command if word.startswith("--")}
    assert flags.keys() <= {option.name for option in OPTIONS}
    assert flags.keys() == {"config-file"}, "a flag would silently beat the file"
    assert int(service()["TimeoutStopSec"]) > 10, "a node may take 10 s to end"


def test_each_unit_that_runs_coord_turns_the_jit_off() -> None:
    units = [path.read_text(encoding="utf-8") for path in ROOT.glob("configs/*.service")]
    sections = [unit.partition("\n[Service]\n")[2].partition("\n[")[0] for unit in units if "bin/coord " in unit]
    assert len(sections) >= 4
    assert all("Environment=PYTHON_JIT=0" in section.splitlines() for section in sections)


def test_the_systemd_unit_restarts_without_limit() -> None:
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.read(ROOT / "configs" / "coord.service")
    assert unit["Unit"]["StartLimitIntervalSec"] == "0"


def test_the_systemd_unit_waits_for_each_mount_that_the_manual_names() -> None:
    unit = (ROOT / "configs" / "coord.service").read_text(encoding="utf-8").replace("%S", "/var/lib")
    required = " ".join(re.findall(r"^RequiresMountsFor=(.*)", unit, re.MULTILINE)).split()
    page = (ROOT / "docs" / "operations.md").read_text(encoding="utf-8").partition("\n## Disks\n")[2]
    assert set(re.findall(r"`(/var/lib/[\w/]*coord[\w-]*)`", page)) == set(required)


def test_an_installed_coord_has_what_the_page_installs() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    shared = project["tool"]["hatch"]["build"]["targets"]["wheel"]["shared-data"]
    assert shared == {"configs": "share/coord"}
    page = (ROOT / "docs" / "operations.md").read_text(encoding="utf-8")
    named = re.findall(r"/opt/coord/share/coord/(\S+)", page)
    assert {"coord.service", "three-hosts/n1.toml"} <= set(named)
    assert all((ROOT / "configs" / name).exists() for name in named)


INSTALLS = re.compile(r"\b(?:pipx?|uv|poetry)\b.* (?:install|add|download|wheel|run) .*")
BY_NAME = re.compile(r"(?<![\w./+-])coord(?:\[[\w,]+\])?(?:[=<>~!]=[\w.]+)?(?=[\"'`\s]|$)(?!\s*@)")
"""Matches `coord` by name alone, which pip looks up in a package index. `coord @ URL` does not match."""


@pytest.mark.parametrize(
    ("line", "is_from_index"),
    [
        ("pip install coord", True),
        ("`pip install --upgrade coord`", True),
        ("/opt/coord/bin/pip install 'coord[test]'", True),
        ("uv pip install coord==0.1.0  # the old one", True),
        ("/opt/coord/bin/pip install ./coord-*.whl", False),
        ('pip install "coord @ git+https://YOUR-GIT-HOST/coord.git"', False),
    ],
)
def test_an_install_from_an_index_is_recognized(line: str, is_from_index: bool) -> None:
    assert is_from_index == any(BY_NAME.search(found) for found in INSTALLS.findall(line))


def test_nothing_says_to_install_coord_from_an_index() -> None:
    """coord is in no package index: such a command would fail, or install another project's package."""
    texts = [*PAGES, *ROOT.glob("configs/**/*.*"), *ROOT.glob("src/**/*.py"), ROOT / "Makefile"]
    wrong = [
        f"{path.relative_to(ROOT)}: {command}"
        for path in texts
        for command in INSTALLS.findall(path.read_text(encoding="utf-8"))
        if BY_NAME.search(command)
    ]
    assert not wrong


@pytest.mark.conformance
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    units = [tmp_path / name for name in ("coord.service", "coord-backup.service", "coord-backup.timer")]
    for unit in units:
        text = (ROOT / "configs" / unit.name).read_text(encoding="utf-8")
        unit.write_text(text.replace("/usr/local/bin/coord", sys.executable), encoding="utf-8")
    run = subprocess.run(["systemd-analyze", "verify", *units], capture_output=True, text=True, check=False)
    assert (run.returncode, run.stderr) == (0, "")
