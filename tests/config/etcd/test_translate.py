"""What `coord etcd` makes of the command lines, variables and files that operators have."""

from __future__ import annotations

import codecs
import shlex
from pathlib import Path

import pytest

from coord.config import OPTIONS, ServeConfig, Url, load, read_file
from coord.config.etcd import flags
from coord.config.etcd.sources import parse_flags
from coord.config.etcd.translate import load_etcd
from coord.errors import ConfigError

KUBEADM = """
--advertise-client-urls=https://10.0.0.5:2379 --cert-file=/pki/server.crt --client-cert-auth=true
--data-dir=/nowhere/etcd --initial-advertise-peer-urls=https://10.0.0.5:2380 --initial-cluster=cp1=https://10.0.0.5:2380
--key-file=/pki/server.key --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.5:2379
--listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.0.0.5:2380 --name=cp1
--peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true --peer-key-file=/pki/peer.key
--peer-trusted-ca-file=/pki/ca.crt --snapshot-count=10000 --trusted-ca-file=/pki/ca.crt
"""
K3S = """\
advertise-client-urls: https://10.0.0.5:2379
client-transport-security:
  cert-file: /tls/server-client.crt
  client-cert-auth: true
  key-file: /tls/server-client.key
  trusted-ca-file: /tls/server-ca.crt
data-dir: /nowhere/etcd
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
listen-client-http-urls: https://127.0.0.1:2382
listen-client-urls: https://127.0.0.1:2379,https://10.0.0.5:2379
listen-metrics-urls: http://127.0.0.1:2381
listen-peer-urls: https://127.0.0.1:2380,https://10.0.0.5:2380
log-outputs:
- stderr
logger: zap
name: server-1a2b3c4d
peer-transport-security:
  cert-file: /tls/peer.crt
  client-cert-auth: true
  key-file: /tls/peer.key
  trusted-ca-file: /tls/peer-ca.crt
snapshot-count: 10000
socket-options:
  reuse-address: true
  reuse-port: true
"""
K3S_FIRST_START = """\
initial-advertise-peer-urls: https://10.0.0.5:2380
initial-cluster: server-1a2b3c4d=https://10.0.0.5:2380
initial-cluster-state: new
"""


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def etcd(line: str = "", **environ: str) -> ServeConfig:
    return load_etcd(parse_flags(shlex.split(line)), environ, read_file)[0]


def from_file(content: str | bytes, line: str = "", **environ: str) -> ServeConfig:
    Path("etcd.yaml").write_bytes(content.encode() if isinstance(content, str) else content)
    return etcd(f"--config-file etcd.yaml {line}", **environ)


@pytest.mark.parametrize(
    ("name", "given", "attribute", "value"),
    [
        ("max-txn-ops", "20000", "max_txn_ops", 10_000),
        ("max-request-bytes", "15728640", "max_request_bytes", 10 << 20),
        ("auth-token-ttl", "31536000", "auth_token_ttl_ms", 30 * 86_400_000),
        ("snapshot-count", "18446744073709551615", "snapshot_count", 10**9),
        ("self-signed-cert-validity", "1000", "self_signed_cert_validity_years", 100),
        ("corrupt-check-time", "8760h", "corrupt_check_time_ms", 30 * 86_400_000),
        ("watch-progress-notify-interval", "100000000ms", "watch_progress_notify_interval_ms", 86_400_000),
    ],
)
def test_a_value_above_its_bound_is_lowered_with_a_warning(name, given, attribute, value) -> None:
    config, [warning] = load_etcd(parse_flags([f"--{name}={given}"]), {}, read_file)
    assert getattr(config, attribute) == value
    assert warning.startswith(f"--{name} is {given}, but is lowered to ")


@pytest.mark.parametrize("line", ["--max-txn-ops=0", "--max-txn-ops=many", "--election-timeout=60000"])
def test_other_wrong_values_are_refused(line) -> None:
    with pytest.raises(ConfigError, match=line.partition("=")[0]):
        etcd(line)
    assert load_etcd(parse_flags(["--max-txn-ops=10000"]), {}, read_file)[1] == []


@pytest.mark.parametrize("text", ['{\n\t"name":\t"n1",\n\t"max-txn-ops": 2e2\n}', "name:\tn1\t# a\nmax-txn-ops: 2e2\t"])
def test_a_file_may_have_tabs_between_its_tokens(text) -> None:
    config = from_file(text)
    assert (config.name, config.max_txn_ops) == ("n1", 200)


def test_the_defaults_are_those_of_etcd() -> None:
    config = etcd()
    assert (config.name, config.data_dir) == ("default", "default.etcd")
    assert config.listen_client_urls == config.advertise_client_urls == (Url("localhost", 2379),)
    assert config.initial_cluster == (("default", (Url("localhost", 2380),)),)
    assert config.etcd_metrics
    assert (config.host_whitelist, config.cors) == (("*",), ())
    assert config.without_effect == config.unrecognized == ()


@pytest.mark.parametrize(
    ("more", "unused"),
    [
        (
            "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s",
            "experimental-initial-corrupt-check",
        ),
        ("--feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s", "feature-gates"),
    ],
)
def test_the_lines_of_kubeadm(more: str, unused: str) -> None:
    config = etcd(KUBEADM + more)
    assert config.watch_progress_notify_interval_ms == 5_000
    assert config.listen_metrics_urls == (Url("127.0.0.1", 2381),)
    assert config.client_cert_auth
    assert config.is_peer_tls_required
    assert config.without_effect == (unused,)


@pytest.mark.parametrize("text", ["", "# a template\n---\n", "{}"])
def test_an_empty_file_founds_no_cluster(text: str) -> None:
    with pytest.raises(ConfigError, match="has no settings"):
        from_file(text, "--data-dir=ignored")
    Path("default.etcd/member/snap").mkdir(parents=True)
    assert from_file(text).data_dir == "default.etcd"


def test_the_file_of_k3s_names_the_same_member_at_each_start() -> None:
    config = from_file(K3S + K3S_FIRST_START)
    assert from_file(K3S) == config
    assert (config.heartbeat_interval_ms, config.watch_progress_notify_interval_ms) == (500, 5_000)
    assert (config.trusted_ca_file, config.peer_trusted_ca_file) == ("/tls/server-ca.crt", "/tls/peer-ca.crt")
    assert Url("127.0.0.1", 2382, is_tls=True) in config.listen_client_urls
    assert config.unrecognized == ()


@pytest.mark.parametrize("end", ["", "\r"])
def test_the_variables_of_debian(end: str) -> None:
    config = etcd(ETCD_NAME=f"host7{end}", ETCD_DATA_DIR=f"/nowhere/default{end}", ETCD_CONFIG_FILE=end)
    assert config.initial_cluster == (("host7", (Url("localhost", 2380),)),)
    assert config.data_dir == "/nowhere/default"


def test_the_variables_of_bitnami() -> None:
    config = etcd(
        ETCD_NAME="",
        ETCD_LISTEN_CLIENT_URLS="http://0.0.0.0:2379",
        ETCD_ADVERTISE_CLIENT_URLS="http://etcd-0.etcd-headless:2379,http://etcd:2379",
        ETCD_LISTEN_PEER_URLS="http://0.0.0.0:2380",
        ETCD_INITIAL_ADVERTISE_PEER_URLS="http://etcd-0.etcd-headless:2380",
        ETCD_AUTH_TOKEN="jwt,priv-key=/certs/token.pem,sign-method=RS256,ttl=10m",
        ETCD_AUTO_TLS="false",
        ETCD_PEER_AUTO_TLS="false",
        ETCD_ON_K8S="yes",
        ETCDCTL_API="3",
    )
    assert config.auth_token_ttl_ms == 600_000
    assert (config.unrecognized, config.without_effect) == (("ETCD_ON_K8S",), ("auth-token",))


@pytest.mark.parametrize(
    ("line", "attribute", "value"),
    [
        ("-name n1", "name", "n1"),
        ("--name a --name=b --", "name", "b"),
        ("--name --debug", "name", "--debug"),
        ("--name n1", "data_dir", "n1.etcd"),
        ("-auto-tls", "auto_tls", True),
        ("--auto-tls=F", "auto_tls", False),
        ("--debug --log-level=warn", "log_level", "debug"),
        ("--log-level=panic", "log_level", "error"),
        ("--log-level=warning", "log_level", "warn"),
        ("--initial-cluster-token=YWJjZA==", "initial_cluster_token", "YWJjZA=="),
        pytest.param(f"--data-dir={'x' * 300}", "is_restart", False, id="unreadable"),
        ("--max-txn-ops=0x100", "max_txn_ops", 256),
        ("--snapshot-count=0", "snapshot_count", 10_000),
        ("--quota-backend-bytes -1", "quota_backend_bytes", -1),
        ("--experimental-corrupt-check-time=1h30m", "corrupt_check_time_ms", 5_400_000),
        ("--watch-progress-notify-interval=1ms", "watch_progress_notify_interval_ms", 100),
        ("--auto-compaction-retention=2", "auto_compaction_retention", 7_200_000),
        ("--advertise-client-urls=http://0.0.0.0:2379", "advertise_client_urls", (Url("localhost", 2379),)),
        ("--cert-file= --force-new-cluster=false --proxy=off --discovery=", "without_effect", ()),
        ("--max-wals 5 --enable-pprof -v", "without_effect", ("enable-pprof", "max-wals", "v")),
        ("--peer-auto-tls", "without_effect", ("peer-auto-tls",)),
        ("--peer-auto-tls --listen-peer-urls=https://127.0.0.1:1", "is_peer_tls_required", True),
        ("--peer-auto-tls --listen-peer-urls=https://127.0.0.1:1,http://127.0.0.1:2", "peer_tls", "prefer"),
        ("--audit", "audit", True),
    ],
)
def test_flags(line: str, attribute: str, value: object) -> None:
    assert getattr(etcd(line), attribute) == value


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("--discovery-srv example.org", "list all members in --initial-cluster"),
        ("--discovery=https://example.org/1", "list all members in --initial-cluster"),
        ("--proxy=on", "no proxy"),
        ("--auth-token=jwt,pub-key=k.pem", "only tokens that it issued"),
        ("--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"),
        ("--initial-advertise-peer-urls=https://10.0.0.1:2380", "need --peer-cert-file"),
        ("grpc-proxy start", "no grpc-proxy"),
        ("--auto-tls false", '"false" is not a flag'),
        ("--auto-tls=maybe", "true or false"),
        ("--nme=a", "did you mean --name"),
        ("--name", "needs a value"),
        ("--corrupt-check-time=5", "with a unit"),
        ("--listen-peer-urls=nowhere", '--listen-peer-urls is "nowhere" .given as a flag'),
        ("--initial-cluster=n1", "--initial-cluster is .*a list such as"),
        ("--initial-cluster=other=http://127.0.0.1:1", "must include this member"),
    ],
)
def test_refusals(line: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        etcd(line)


def test_each_flag_has_one_fate() -> None:
    assert len(flags.NAMES) == sum(map(len, (flags.SAME, flags.TRANSLATED, flags.WITHOUT_EFFECT, flags.REFUSED)))
    assert flags.SWITCHES <= flags.NAMES
    assert flags.NAMES & {option.name for option in OPTIONS} == {*flags.SAME, "config-file"}


def test_a_flag_and_its_variable_must_not_differ() -> None:
    with pytest.raises(ConfigError, match="ETCD_NAME and --name have different values"):
        etcd("--name=a", ETCD_NAME="b")


def test_a_file_overrides_all_else_of_etcd_and_the_node_says_so() -> None:
    Path("etcd.yaml").write_text("name: filed\nnmae: x\n")
    environ = {"ETCD_CONFIG_FILE": "etcd.yaml", "ETCD_DATA_DIR": "d", "COORD_AUDIT": "true", "COORD_NAME": "c"}
    config, ignored = load_etcd(parse_flags(["--max-txn-ops=5"]), environ, read_file)
    assert (config.name, config.data_dir, config.max_txn_ops, config.audit) == ("filed", "filed.etcd", 128, True)
    assert (config.etcd_variables, config.unrecognized) == (("ETCD_DATA_DIR",), ("nmae", "COORD_NAME"))
    assert "--max-txn-ops" in ignored[0]


def test_the_initial_cluster_may_name_this_member_by_another_name_of_its_address() -> None:
    config = etcd("--initial-advertise-peer-urls=http://localhost:1 --initial-cluster=default=http://127.0.0.1:1")
    assert config.initial_advertise_peer_urls == (Url("127.0.0.1", 1),)


@pytest.mark.parametrize(
    "line",
    [
        "--initial-cluster-state=existing",
        "--initial-advertise-peer-urls=http://10.0.0.2:1 --initial-cluster=default=http://10.0.0.1:1",
    ],
)
def test_the_flags_of_the_first_start_do_not_hinder_a_restart(line: str) -> None:
    with pytest.raises(ConfigError, match="--initial-cluster"):
        etcd(line)
    Path("default.etcd").mkdir()
    Path("default.etcd/identity").touch()
    assert etcd(line).name == "default"


@pytest.mark.parametrize(
    "saved",
    [
        codecs.BOM_UTF8 + K3S.replace("\n", "\r\n").encode(),
        K3S.encode("utf-16"),
        f"# for the cluster\n---\n{K3S}wal-dir:\ndiscovery: ~\nproxy: off\n---\n".encode(),
    ],
)
def test_a_file_is_read_as_people_save_it(saved: bytes) -> None:
    assert from_file(saved) == from_file(K3S)


@pytest.mark.parametrize(
    ("content", "attribute", "value"),
    [
        ("name: no", "name", "no"),
        ('{"name": "n1"}', "name", "n1"),
        ("quota-backend-bytes: 8.589934592e+09", "quota_backend_bytes", 8 << 30),
        ("snapshot-count: 1e+06", "snapshot_count", 1_000_000),
        ("experimental-corrupt-check-time: 2.4e+11", "corrupt_check_time_ms", 240_000),
        ("name: 12e3", "name", "12e3"),
        ("corrupt-check-time: 10m", "corrupt_check_time_ms", 600_000),
        ("x: &x {auto-tls: yes}\nclient-transport-security: {<<: *x}", "auto_tls", True),
        (
            "client-transport-security: {trusted-ca-file: a, allowed-hostname: [b, c]}",
            "client_cert_allowed_hostname",
            ("b", "c"),
        ),
    ],
)
def test_values_in_a_file(content: str, attribute: str, value: object) -> None:
    assert getattr(from_file(content), attribute) == value


@pytest.mark.parametrize(
    ("content", "why"),
    [
        ('name = "n1"', "expected YAML"),
        ("name: a\n\tdata-dir: b", "line 2"),
        ("name: a\n---\nname: b", "several YAML documents"),
        ("client-transport-security:\n\u00a0\u00a0trusted-ca-file: a", "line 2 .* type a blank"),
        ("name: {a: b}", "name must be a string"),
        ("discovery-config: {endpoints: [a]}", "discovery-config.endpoints in etcd.yaml. is refused"),
        ("client-transport-security: {trusted-ca-file: a, allowed-cn: [b]}", "would accept every certificate"),
        ("client-transport-security:\n  trusted_ca_file: a", "line 2: trusted_ca_file .* did you mean trusted-ca-file"),
        ("peer-transport-security: {client-certs-auth: true}", "not a key of peer-transport-security"),
        ("peer-transport-security: {zzz: }", "correct or delete it"),
        ("client-transport-security: {peer-trusted-ca-file: a}", "not a key of client-transport-security"),
        ("x: &x {ca-file: a}\nclient-transport-security: {<<: *x}", "ca-file is not a key"),
        pytest.param("- " * 2_000, "nested too deeply", id="deep"),
    ],
)
def test_faults_in_a_file(content: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        from_file(content)


def test_serve_points_to_coord_etcd() -> None:
    with pytest.raises(ConfigError, match=r"must be TOML.*`coord etcd`"):
        load({"config-file": "etcd.yaml"}, {}, lambda _: K3S)
    assert load({}, {"ETCD_NAME": "n1", "ETCD_DATA_DIR": "", "ETCDCTL_API": "3"}, read_file).etcd_variables == (
        "ETCD_NAME",
    )


@pytest.mark.parametrize("side", ["client", "peer"])
def test_every_key_that_etcd_has_in_a_tls_section_is_accepted(side: str) -> None:
    texts = "cert-file key-file client-cert-file client-key-file trusted-ca-file allowed-cn allowed-hostname"
    lines = [f"  {key}:" for key in texts.split()]
    lines += [f"  {key}: false" for key in ("client-cert-auth", "auto-tls", "skip-client-san-verification")]
    config = from_file("\n".join(["stray: 1", f"{side}-transport-security:", *lines]))
    assert config.unrecognized[0] == "stray"
