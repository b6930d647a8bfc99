"""Options come from three sources with one syntax, and errors name every mistake."""

import contextlib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.config import OPTIONS, QUOTA_OFF, ServeConfig, Url, load
from coord.config.quantities import duration_ms
from coord.errors import ConfigError
from coord.text.sizes import size_bytes


def no_file(path: str) -> str:
    raise FileNotFoundError(2, "No such file or directory", path)


def mistakes(flags: dict[str, object], environ: dict[str, str] | None = None, file: str = "") -> list[str]:
    with pytest.raises(ConfigError) as caught:
        load(flags, environ or {}, lambda path: file)
    return str(caught.value).split("\n")


def test_without_options_a_single_node_on_loopback() -> None:
    config = load({}, {}, no_file)
    assert config == ServeConfig()
    assert config.listen_client_urls == (Url("127.0.0.1", 7379),)
    assert config.listen_peer_urls == (Url("127.0.0.1", 7380),)
    assert config.initial_cluster == (("default", (Url("127.0.0.1", 7380),)),)
    assert config.data_dir == "./coord.data"


@pytest.mark.parametrize("option", OPTIONS, ids=lambda option: option.name)
def test_the_default_in_the_help_text_is_the_real_default(option) -> None:
    shown_in_words = {"none", "as --listen-client-urls", "as --listen-peer-urls", "this member alone"}
    default = getattr(ServeConfig(), option.attribute)
    if option.default in shown_in_words:
        return
    if option.name == "auto-compaction-retention":
        assert (option.default, default) == ("0", 0)
    else:
        assert option.parse(option.default) == default


def test_flags_override_the_environment_which_overrides_the_file() -> None:
    file = 'name = "file"\ndata-dir = "file"\nmax-txn-ops = 7\nconfig-unused = 1'.replace("config-unused = 1", "")
    config = load(
        {"config-file": "coord.toml", "name": "flag", "insecure": None},
        {"COORD_NAME": "environment", "COORD_DATA_DIR": "environment"},
        lambda path: file,
    )
    assert (config.name, config.data_dir, config.max_txn_ops) == ("flag", "environment", 7)
    assert dict(config.sources) == {
        "config-file": "flag",
        "name": "flag",
        "data-dir": "environment",
        "max-txn-ops": "file",
    }


def test_the_file_can_be_named_by_the_environment_and_holds_lists_and_booleans() -> None:
    urls = '["http://10.0.0.1:1", "http://127.0.0.1:1"]'
    file = f"insecure = true\nlisten-client-urls = {urls}\nheartbeat-interval = 50"
    config = load({}, {"COORD_CONFIG_FILE": "x.toml"}, lambda path: file if path == "x.toml" else no_file(path))
    assert config.insecure
    assert config.listen_client_urls == (Url("10.0.0.1", 1), Url("127.0.0.1", 1))
    assert config.advertise_client_urls == config.listen_client_urls
    assert config.heartbeat_interval_ms == 50


@pytest.mark.parametrize("text", ["", "\n# a template\n"])
def test_an_empty_file_founds_no_cluster_unless_the_directory_is_named(
    text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    flags: dict[str, object] = {"config-file": "coord.toml"}
    Path("coord.data").mkdir()
    (problem,) = mistakes(flags, file=text)
    assert "coord.toml has no settings" in problem
    assert load(flags | {"data-dir": "a"}, {}, lambda _: text).data_dir == "a"
    assert load(flags, {"COORD_DATA_DIR": "b"}, lambda _: text).data_dir == "b"
    Path("coord.data/identity").touch()
    assert load(flags, {}, lambda _: text).data_dir == ServeConfig().data_dir, "a member of an earlier release goes on"


def test_an_empty_variable_is_unset() -> None:
    assert load({}, {"COORD_NAME": ""}, no_file).name == "default"


def test_an_error_names_option_value_source_and_what_is_allowed() -> None:
    assert mistakes({"heartbeat-interval": "soon"}) == [
        '--heartbeat-interval is "soon" (given as a flag); expected a duration such as 150ms, 10s or 1h30m'
    ]
    assert mistakes({}, {"COORD_MAX_TXN_OPS": "-1"}) == [
        '--max-txn-ops is "-1" (from COORD_MAX_TXN_OPS); expected a whole number from 1 to 10000'
    ]
    assert mistakes({"config-file": "c.toml"}, file='log-level = "loud"') == [
        '--log-level is "loud" (from c.toml); expected one of debug, info, warn, error'
    ]


def test_all_mistakes_are_reported_at_once() -> None:
    assert len(mistakes({"name": "a,b", "cors": "ui.example"}, {"COORD_SNAPSHOT_COUNT": "many"})) == 3


def test_unknown_options_are_refused_with_a_suggestion() -> None:
    assert mistakes({"config-file": "c.toml"}, file="data_dir = 1") == [
        "c.toml: data_dir is not a known option; did you mean data-dir?"
    ]
    assert mistakes({"nonsense": "red"}) == ["--nonsense is not a known option; `coord serve --help` lists all options"]
    assert "not a known option" in mistakes({"config-file": "c.toml"}, file='config-file = "d"')[0]
    assert mistakes({"config-file": "c.toml"}, file="force-new-cluster = true") == [
        "c.toml: force-new-cluster is not a known option; to force a new cluster, run 'coord recover' once instead"
    ]


def test_a_file_that_cannot_be_read_is_named() -> None:
    with pytest.raises(ConfigError, match=r'"missing.toml" \(given as a flag\); it cannot be read: .*No such file'):
        load({"config-file": "missing.toml"}, {}, no_file)
    assert "cannot be read" in mistakes({"config-file": "c.toml"}, file="name =")[0]


def test_unknown_environment_variables_are_reported() -> None:
    environ = {
        "COORD_DATADIR": "x",
        "COORD_ENDPOINTS": "e",
        "COORD_WATCH_KEY": "k",
        "COORD_CLIENT_NAME": "c",
        "COORD_LOCK_KEY": "l",
        "COORD_DEFAULT_FENCE": "f",
        "COORD_NAME": "n",
        "COORD_USER": "alice",
        "COORD_PASSWORD": "secret",
        "HOME": "/",
    }
    assert load({}, environ, no_file).unrecognized == ("COORD_DATADIR",)


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ({"election-timeout": "499ms"}, "--election-timeout"),
        ({"heartbeat-interval": "201ms"}, "--election-timeout is 1s (by default); it must be at least 1005ms"),
        ({"listen-client-urls": "http://10.0.0.1:7379"}, "--insecure"),
        ({"listen-peer-urls": "http://[::]:7380", "insecure": "true"}, "--initial-advertise-peer-urls"),
        ({"listen-client-urls": "http://node.example:7379", "insecure": True}, "not the name node.example"),
        ({"listen-peer-urls": "http://127.0.0.1:7379"}, "is already used by --listen-client-urls"),
        ({"initial-cluster": "other=http://127.0.0.1:7380"}, "it must include this member, --name default"),
        (
            {"initial-cluster": "default=http://127.0.0.1:9"},
            "--initial-advertise-peer-urls: http://127.0.0.1:7380",
        ),
        (
            {"initial-cluster": "default=http://127.0.0.1:7380,n2=http://127.0.0.1:7380"},
            "each URL must belong to exactly one member",
        ),
        ({"initial-cluster-state": "existing"}, "--initial-cluster must also list the other members"),
        ({"auto-compaction-mode": "revision", "auto-compaction-retention": "1h"}, "a number of revisions"),
        ({"auto-compaction-retention": "-1"}, "a number without a unit means hours"),
        ({"listen-client-urls": "https://127.0.0.1:1"}, "needs --cert-file and --key-file"),
        ({"listen-client-urls": "http://127.0.0.1"}, "URLs such as"),
        ({"listen-client-urls": "http://127.0.0.1:1,http://127.0.0.1:1"}, "URLs without duplicates"),
        ({"listen-client-urls": "http://127.0.0.1:1/x"}, "URLs such as"),
        ({"host-whitelist": "http://a"}, "host names without scheme"),
        ({"initial-cluster": "http://a:1"}, "n1=http://10.0.0.1:7380"),
        ({"max-request-bytes": "11MiB"}, "from 1KiB to 10MiB"),
    ],
)
def test_invalid_values_are_refused(flags: dict[str, object], expected: str) -> None:
    assert expected in "\n".join(mistakes(flags))


CLIENTS = {"listen-client-urls": "http://10.0.0.1:7379"}
CLIENTS_BY_TLS = {"listen-client-urls": "https://10.0.0.1:7379"}
CLIENT_FILES = {"cert-file": "c", "key-file": "k"}
PEERS = {"listen-peer-urls": "http://10.0.0.1:7380"}
PEER_FILES = {"peer-cert-file": "c", "peer-key-file": "k", "peer-trusted-ca-file": "a"}


@pytest.mark.parametrize("flags", [CLIENTS, CLIENTS | CLIENT_FILES, PEERS, PEERS | PEER_FILES | {"peer-tls": "prefer"}])
def test_a_public_listener_without_tls_needs_insecure(flags: dict[str, object]) -> None:
    """At `http://` URLs, clients may still do without TLS. So may members, unless it is required."""
    assert "can be reached from other machines without TLS" in "\n".join(mistakes(flags))
    load({**flags, "insecure": True}, {}, no_file)


@pytest.mark.parametrize(
    "flags",
    [
        CLIENTS_BY_TLS | CLIENT_FILES,
        CLIENTS_BY_TLS | {"auto-tls": True},
        PEERS | PEER_FILES,
        PEERS | {"peer-auto-tls": True},
    ],
)
def test_a_public_listener_with_tls_needs_no_other_option(flags: dict[str, object]) -> None:
    load(flags, {}, no_file)


@pytest.mark.parametrize(
    "option",
    [
        "client-cert-allowed-hostname",
        "client-crl-file",
        "peer-cert-allowed-cn",
        "peer-cert-allowed-hostname",
        "peer-crl-file",
    ],
)
def test_certificate_checks_without_a_ca_are_refused(option: str) -> None:
    (message,) = mistakes({option: "x", "auto-tls": True, "peer-auto-tls": True})
    assert message.startswith(f"--{option} is")
    assert "trusted-ca-file, the CA that signs" in message


@pytest.mark.parametrize("flags", [PEER_FILES, {"peer-client-key-file": "k"}])
def test_a_peer_client_certificate_needs_its_key_and_the_peer_certificate(flags: dict[str, object]) -> None:
    assert "must be set together" in mistakes({**flags, "peer-client-cert-file": "c"})[0]


def test_the_log_level_cannot_hide_audit_events() -> None:
    assert "it needs --log-level info or debug" in mistakes({"audit": True, "log-level": "warn"})[0]
    assert "it needs --audit" in mistakes({"audit-strict": True})[0]


def test_the_archive_must_be_outside_the_data_directory() -> None:
    assert load({"archive-dir": "/backup"}, {"COORD_DATA_DIR": "/data"}, no_file).archive_dir == "/backup"
    assert load({}, {"COORD_ARCHIVE_DIR": "/data2"}, no_file).archive_dir == "/data2"
    for inside in ("/data", "/data/archive"):
        with pytest.raises(ConfigError, match=r"--archive-dir.*it must be outside --data-dir /data"):
            load({"archive-dir": inside, "data-dir": "/data"}, {}, no_file)


def compaction(config: ServeConfig) -> tuple[str, int]:
    return config.auto_compaction_mode, config.auto_compaction_retention


def test_compaction_and_quota_have_etcds_syntax() -> None:
    def config(**flags: str) -> ServeConfig:
        return load({name.replace("_", "-"): text for name, text in flags.items()}, {}, no_file)

    assert compaction(config(auto_compaction_retention="1")) == ("periodic", 3_600_000)
    assert compaction(config(auto_compaction_retention="90m")) == ("periodic", 5_400_000)
    by_revision = config(auto_compaction_mode="revision", auto_compaction_retention="1000")
    assert compaction(by_revision) == ("revision", 1000)
    assert compaction(config()) == ("periodic", 0)
    assert config(quota_backend_bytes="0").quota_backend_bytes == 2 * 1024**3
    assert config(quota_backend_bytes="-5").quota_backend_bytes == QUOTA_OFF
    assert config(quota_backend_bytes="64MiB").quota_backend_bytes == 64 * 1024**2


def test_a_token_ttl_without_a_unit_is_seconds_as_in_etcd() -> None:
    assert load({"auth-token-ttl": "300"}, {}, no_file).auth_token_ttl_ms == 300_000
    assert load({"auth-token-ttl": "90m"}, {}, no_file).auth_token_ttl_ms == 5_400_000
    assert "from 1s to 720h" in mistakes({"auth-token-ttl": "0"})[0]


def test_options_of_a_three_member_cluster() -> None:
    config = load(
        {
            "name": "n2",
            "insecure": True,
            "listen-client-urls": "http://0.0.0.0:7379",
            "advertise-client-urls": "http://n2.example:7379",
            "listen-peer-urls": "http://10.0.0.2:7380",
            "initial-cluster": "n1=http://10.0.0.1:7380, n2=http://10.0.0.2:7380,n3=http://[fd00::3]:7380",
        },
        {},
        no_file,
    )
    assert [name for name, _ in config.initial_cluster] == ["n1", "n2", "n3"]
    assert str(config.initial_cluster[2][1][0]) == "http://[fd00::3]:7380"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("150", 150),
        ("1.5s", 1_500),
        ("1h30m", 5_400_000),
        ("100us", 1),
        ("0", 0),
        ("0s", 0),
        ("2m0.5s", 120_500),
    ],
)
def test_durations(text: str, expected: int) -> None:
    assert duration_ms(text, plain_ms=1) == expected


@pytest.mark.parametrize("text", ["", "s", "1", "-1s", "1 2s", "1y", "1s5", "½s", "1e3s", "٣s"])
def test_invalid_durations_are_refused(text: str) -> None:
    if text == "1":
        assert duration_ms(text, plain_ms=7) == 7
        return
    with pytest.raises(ValueError, match="such as 150ms"):
        duration_ms(text, plain_ms=1)


@pytest.mark.parametrize(("text", "expected"), [("7", 7), ("1.5KiB", 1536), ("10MB", 10**7), ("2 GiB", 2**31)])
def test_sizes(text: str, expected: int) -> None:
    assert size_bytes(text) == expected


@given(st.text(max_size=20), st.sampled_from(OPTIONS))
def test_no_text_breaks_an_option(text: str, option) -> None:
    """Any text gives either a configuration or a `ConfigError`."""
    with contextlib.suppress(ConfigError):
        assert load({option.name: text}, {}, no_file).sources == {option.name: "flag"}
