"""`coord apply`, and what `coord user add` shares with it, against real nodes."""

import json
import re
import socketserver
import threading
from contextlib import closing
from pathlib import Path

import pytest
import trustme

import coord
from bench.launcher import free_port
from coord.cli.commands.users import apply as command
from coord.client.connection.profile import Profile, read_profile, render_profile
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import EXIT_ARGUMENTS, EXIT_INPUT
from coord.declared_users import state
from coord.errors import InvalidArgument, PermissionDenied, Unavailable
from coord.hosts.profile_edits import update_profile
from tests.cli.commands.users.test_profile import PATIENT
from tests.cli.runners import clean_environ, run_here
from tests.integration.certificates import Files
from tests.integration.cluster import NodeProcess
from tests.integration.test_init_and_join import WAIT_S, Host

pytestmark = pytest.mark.slow
PAGE = (Path(__file__).parents[4] / "docs" / "users.md").read_text(encoding="utf-8")
_, TEAMS, WITH_ROOT = re.findall(r"(?s)```toml\n(.*?)```", PAGE)
MATCHES = "The cluster matches the file.\n"
SHOP = "[users.shop]\npassword-file = 'shop.password'\n"


class Operator:
    """Runs commands against one cluster, in the directory of the files."""

    def __init__(self, *flags):
        self.flags = flags

    def run(self, *words, status=0, stdin=b""):
        ended, out, errors = run_here([*words, *self.flags, *PATIENT], clean_environ(), stdin)
        self.errors = errors.decode()
        assert ended == status, (out, errors)
        return out.decode()

    def apply(self, text, *words, status=0):
        Path("users.toml").write_text(text)
        printed = self.run("apply", "users.toml", *words, status=status)
        assert "sesame" not in printed + self.errors
        return printed

    def changes(self, text, *words):
        """Return what a file changes. `--check` must have foretold that, and find nothing afterwards."""
        foretold = self.apply(text, "--check", *words, status=6).splitlines()
        made = self.apply(text, *words).splitlines()
        assert made[:-1] == foretold[:-1]
        assert self.apply(text, "--check", *words) == MATCHES
        return made[:-1]


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("root", "shop", "reports"):
        Path(f"{name}.password").write_text(f"{name} sesame\n")


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with closing(Host(tmp_path_factory.mktemp("apply") / "host")) as host:
        host.start("init")
        host.tokens()
        yield host


@pytest.fixture
def root(host):
    """Root on a host of `coord init`, which has no other users, roles or quotas."""
    with host.client() as client:
        for name in {*client.user_list().names} - {"root"}:
            client.user_delete(name)
        for name in {*client.role_list().names} - {"root"}:
            client.role_delete(name)
        for quota in client.quota_list().quotas:
            client.quota_remove(quota.prefix)
    return Operator(f"--profile={host.profile}")


def connect(host, password="shop sesame"):
    tls = Profile((), read_profile(host.profile).cacert).tls()
    return coord.connect_sync(str(host.url), tls=tls, user="shop", password=password, timeout=WAIT_S)


def test_the_page_runs_and_a_repeat_changes_nothing(host, root):
    shown = re.search(r"(?s)coord apply users.toml\n(.*?)```", PAGE)[1]
    assert root.apply(TEAMS) == shown
    assert root.errors == ""
    assert Path("shop.toml").stat().st_mode & 0o777 == 0o600
    with coord.connect_sync(profile="shop.toml", timeout=WAIT_S) as shop, host.client() as client:
        shop.put("orders/1", b"a")
        before = client.auth_status().revision, Path("shop.toml").stat().st_mtime_ns
        assert root.apply(TEAMS, "--prune") == MATCHES
        assert (client.auth_status().revision, Path("shop.toml").stat().st_mtime_ns) == before
        assert client.get("shop/orders/1").value == b"a"
        assert [one.limit for one in client.limit_use("shop").limits] == [16384]
        assert [(one.prefix, one.bytes_max) for one in client.quota_list().quotas] == [(b"shop/", 100 << 20)]
    assert json.loads(root.apply(TEAMS, "-wjson")) == {"changed": False, "changes": []}
    assert root.run("apply", "-", stdin=TEAMS.encode()) == MATCHES


def test_the_page_finds_drift_in_a_checkout_without_secrets(root):
    Path("ci.password").write_text("ci sesame\n")
    text = f"{TEAMS}[users.ci]\nroles = ['root']\npassword-file = 'ci.password'\nsave-profile = 'ci.toml'\n"
    root.apply(text)
    for secret in ("shop.toml", "shop.password", "reports.password", "ci.password"):
        Path(secret).unlink()
    pattern, words = re.search(r"grep -Ev '(.*)' users.toml \| coord (.*)", PAGE).groups()
    public = "\n".join(line for line in text.splitlines() if not re.search(pattern, line)).encode()
    assert Operator().run(*words.split(), stdin=public) == MATCHES
    root.run("user", "limit", "shop", "--clear")
    assert "user shop: limit" in Operator().run(*words.split(), stdin=public, status=6)


def test_what_is_taken_out_of_the_file_goes(host, root):
    wide = "namespace = 'shop/'\nprefix = ['a/', 'b/']\nroles = 'backup'\nquota-keys = 9\nleases = 5\nrequests = 99\n"
    root.apply(SHOP + wide)
    root.run("role", "grant-permission", "shop", "write", "k")
    root.run("role", "grant-permission", "shop", "read", "m", "p")
    root.run("quota", "set", "b/", "--keys=5")
    root.run("quota", "set", "shop/cache/", "--keys=5")
    with connect(host) as shop:
        shop.put("b/1", b"1")
        assert root.changes(SHOP + "namespace = 'shop/'\nread-prefix = 'a/'\nleases = 6") == [
            "user shop: limit to 6 leases",
            "role shop: grant read on the prefix a/",
            "quota b/: remove",
            "quota shop/: remove",
            "role shop: revoke readwrite on the prefix b/",
            "role shop: revoke write on the key k",
            "role shop: revoke read on the keys from m to p",
            "user shop: revoke the role backup",
            "user shop: remove the limit of 99 requests a second",
        ]
        shop.put("shop/1", b"1")
        for key in ("a/1", "b/1"):
            with pytest.raises(PermissionDenied):
                shop.put(key, b"2")
    assert "user shop: revoke the role shop" in root.changes(SHOP)
    assert root.run("get", "b/1") == "b/1\n1\n"
    assert "shop/cache/" in root.run("quota", "list")


def test_a_profile_follows_the_namespace(root):
    text = SHOP + "save-profile = 'shop.toml'\n"
    root.apply(text + "namespace = 'a/'")
    for line, namespace in (("namespace = 'b/'", "b/"), ("", None)):
        assert root.changes(text + line)[-1] == "profile shop.toml: write"
        assert read_profile("shop.toml").namespace == namespace


def test_other_users_stay_unless_they_are_pruned(root):
    root.apply("users.a = {prefix = 'a/', quota = 9}\nusers.b = {prefix = 'b/', quota = 9}")
    root.run("put", "a/1", "1")
    only = "users.c = {roles = 'b'}"
    assert root.changes(only) == ["user c: add, without a password", "user c: grant the role b"]
    assert root.changes(only, "--prune") == ["quota a/: remove", "role a: delete", "user a: delete", "user b: delete"]
    assert root.run("user", "list").split() == ["c", "root"]
    assert root.run("get", "a/1") == "a/1\n1\n"


def test_a_file_that_does_not_fit_the_cluster_changes_nothing(host, root):
    root.apply("users.team = {prefix = 'a/'}\nusers.guest = {roles = 'team'}\n" + SHOP + "roles = 'root'")
    with host.client() as client:
        before = client.auth_status().revision
        for text, message in (
            ("users.x = {roles = 'y'}", "users.toml: users.x.roles: there is no role y"),
            ("users.team = {prefix = 'b/'}", "users.toml: users.team: .* would also affect the undeclared user guest"),
            ("users.x = {leases = 0}", "users.toml: users.x.leases: "),
        ):
            assert root.apply("users.new = {}\n" + text, status=3) == ""
            assert re.search(message, root.errors)
        root.apply(SHOP + "save-profile = 'missing/shop.toml'", status=3)
        assert "users.shop.save-profile: cannot create missing/shop.toml: its directory" in root.errors
        root.apply(SHOP + "save-profile = 'root.password'", status=3)
        assert "not a profile with this user's name and password" in root.errors
        for text in (SHOP, "users.root = {}"):
            root.apply(text, "--prune", "--user=shop:shop sesame", status=3)
            assert "users.shop: you are logged in as this user" in root.errors
        assert client.auth_status().revision == before
    assert root.apply("users.team = {prefix = 'a/'}\nusers.root = {}") == MATCHES


def test_a_password_changes_with_and_without_a_gap(host, root):
    def logs_in(password):
        try:
            with connect(host, password) as client:
                return client.user_get("shop") is not None
        except InvalidArgument:
            return False

    text = SHOP + "save-profile = 'shop.toml'\n"
    keeping = text + "keep-old-password = true"
    root.apply(text)
    Path("shop.password").write_text("second")
    assert root.changes(keeping) == ["user shop: set the password, and keep the old one", "profile shop.toml: write"]
    assert read_profile("shop.toml").password == "second"
    assert logs_in("shop sesame")
    Path("shop.password").write_text("third")
    assert root.changes(keeping)[0] == "user shop: end the old password"
    assert root.apply("[users.shop]") == MATCHES
    assert logs_in("second")
    assert root.changes(text) == ["user shop: end the old password"]
    assert not logs_in("second")

    root.run("user", "passwd", "shop", "--keep-old", "--interactive=false", stdin=b"by hand\n")
    assert root.changes(text) == ["user shop: set the password"]
    assert logs_in("third")
    assert not logs_in("by hand")


@pytest.mark.nightly
def test_a_run_that_ends_after_any_change_is_finished_by_the_same_line(tmp_path, monkeypatch):
    def plan_that_fails(*arguments, **options):
        def fail(_):
            raise Unavailable("the link broke")

        first, *rest = whole_plan(*arguments, **options)
        return [first, *(change._replace(make=fail) for change in rest)]

    def apply_step_by_step(text, *words):
        steps = operator.apply(text, "--check", *words, status=6).splitlines()[:-1]
        with monkeypatch.context() as patch:
            patch.setattr(command, "plan", plan_that_fails)
            for step, following in zip(steps, [*steps[1:], ""], strict=True):
                assert operator.apply(text, *words, status=int(bool(following))) == f"{step}\n1 change made.\n"
                assert not following or f"Error: {following}: the link broke" in operator.errors
        assert operator.apply(text, *words) == MATCHES
        return steps

    whole_plan = command.plan
    with NodeProcess(tmp_path) as node:
        operator = Operator(f"--endpoints={node.endpoint}")
        operator.apply("authentication = true\nusers.root = {}", status=3)
        assert "needs a table [users.root] with a password-file" in operator.errors
        operator.apply("users.old = {prefix = 'old/', quota = 9}")
        assert "authentication is off" in operator.errors

        text = WITH_ROOT + SHOP + "prefix = 'shop/'\nquota = '1Ki'\nquota-keys = 7\nwatches = 3"
        steps = apply_step_by_step(text, "--prune", "--insecure")
        assert steps[0] == "quota shop/: set to 1KiB and 7 keys"
        assert steps[-1] == "authentication: enable"
        operator.run("get", "a", status=1)

        Path("root.password").write_text("new sesame")
        Path("shop.password").write_text("new sesame")
        operator.apply(text, status=2)
        steps = apply_step_by_step(text, "--user=root:root sesame")
        assert steps == ["user shop: set the password", "user root: set the password"]
        assert operator.changes(text.replace("true", "false")) == ["authentication: disable"]
        operator.run("get", "a")


def test_a_missing_file_is_named(root):
    root.run("apply", status=128)
    root.run("apply", "missing.toml", status=1)
    assert "missing.toml: No such file" in root.errors


def test_only_root_sees_the_hash_of_a_password(host, root):
    root.apply(SHOP)
    with connect(host) as shop, pytest.raises(PermissionDenied):
        state._user(shop, "shop")


def test_a_repeated_user_add_names_the_permissions_that_stay(root):
    line = "user", "add", "shop", "--save-profile=shop.toml"
    for _ in range(2):
        assert root.run(*line, "--prefix=shop/,billing/") == "User shop created, with its profile in shop.toml\n"
        assert root.errors == ""
    assert "created" not in root.run(*line, "--prefix=shop/")
    assert "revoke readwrite on the prefix billing/" in root.errors
    assert "billing/" in root.run("role", "get", "shop")


@pytest.mark.parametrize("name", ["-", "/dev/stdout"])
def test_a_profile_can_be_printed(root, name):
    for words, message in (("add", "User shop created"), ("passwd", "--end-old")):
        printed = root.run("user", words, "shop", "--namespace=shop/", f"--save-profile={name}")
        assert message in root.errors
        assert not Path("-").exists()
        Path("printed.toml").write_text(printed)
        assert read_profile("printed.toml").password not in root.errors
        with coord.connect_sync(profile="printed.toml", timeout=WAIT_S) as shop:
            shop.put("printed", words.encode())
        assert root.run("get", "shop/printed") == f"shop/printed\n{words}\n"


def tls_node(files, name, *flags, port=0):
    certificate, key = files.issue(name, "127.0.0.1")
    port = port or free_port()
    url = f"https://127.0.0.1:{port}"
    flags = f"--listen-client-urls={url}", f"--advertise-client-urls={url}", *flags
    flags += f"--cert-file={certificate}", f"--key-file={key}"
    (files.directory / name).mkdir()
    return NodeProcess(files.directory / name, client_port=port, flags=flags, ca_file=str(files.ca))


@pytest.fixture(scope="module")
def strict(tmp_path_factory):
    """A node that wants a certificate from each client, its files, and an operator who has one."""
    files = Files(tmp_path_factory.mktemp("strict"))
    certificate, key = files.issue("root", "127.0.0.1", common_name="root")
    with tls_node(files, "strict", f"--trusted-ca-file={files.ca}", "--client-cert-auth") as node:
        flags = f"--endpoints={node.endpoint}", f"--cacert={files.ca}", f"--cert={certificate}", f"--key={key}"
        yield node, files, Operator(*flags)


def test_a_profile_that_lacks_a_certificate_gets_a_warning(strict):
    node, _, operator = strict

    def check(name):
        warning = f"{name} would be refused by https://{node.endpoint}: this node wants a certificate"
        assert operator.errors.count("would be refused") == operator.errors.count(warning) == 1
        assert "add cert and key" in operator.errors

    operator.run("user", "add", "a", "--save-profile=a.toml")
    check("a.toml")
    for file, name in (("a.toml", "a.toml"), ("-", "this profile")):
        operator.run("user", "passwd", "a", f"--save-profile={file}")
        check(name)
        operator.run("user", "passwd", "a", "--end-old")
    for more in ("", "\nnamespace = 'shop/'"):
        operator.apply(SHOP + "save-profile = 'shop.toml'" + more)
        check("shop.toml")


def test_a_saved_profile_is_tried_with_its_own_certificate(strict):
    _, files, operator = strict
    operator.run("user", "add", "b", "--save-profile=b.toml")
    for issuer, is_refused in ((None, False), (trustme.CA(), True)):
        certificate, key = files.issue("b", "127.0.0.1", issuer=issuer, common_name="b")
        update_profile(Path("b.toml"), {"cert": str(certificate), "key": str(key)})
        operator.run("user", "add", "b", "--save-profile=b.toml")
        assert ("would be refused" in operator.errors) == is_refused
        assert "add cert and key" not in operator.errors


@pytest.mark.nightly
def test_refresh_warns_of_each_endpoint_that_would_refuse_the_profile(strict):
    other, files, _ = strict
    port = free_port()
    urls = [f"https://127.0.0.1:{one}" for one in (port, other.client_port, free_port())]
    with tls_node(files, "lenient", f"--advertise-client-urls={','.join(urls)}", port=port):
        Path("c.toml").write_text(render_profile(Profile((urls[0],), str(files.ca))))
        operator = Operator()
        operator.run("profile", "refresh", "c.toml")
    assert f"c.toml would be refused by {urls[1]}: this node wants a certificate" in operator.errors


def test_refresh_asks_for_no_password_of_another_user(strict, monkeypatch):
    other, files, _ = strict
    asked = []
    port = free_port()
    monkeypatch.setattr("coord.cli.global_flags.ask_password", lambda *words: asked.append(words) or "sesame")
    urls = [f"https://127.0.0.1:{one}" for one in (port, other.client_port)]
    with tls_node(files, "asking", f"--advertise-client-urls={','.join(urls)}", port=port):
        Path("d.toml").write_text(render_profile(Profile((urls[0],), str(files.ca))))
        status, _, errors = run_here(["profile", "refresh", "d.toml", *PATIENT], clean_environ(COORD_USER="root"))
    assert (status, asked) == (0, [])
    assert b"would be refused" in errors


@pytest.mark.nightly
def test_a_proxy_before_a_member_that_is_down_causes_no_warning(strict):
    class HangUp(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.recv(65536)

    _, files, _ = strict
    port = free_port()
    with socketserver.TCPServer(("127.0.0.1", 0), HangUp) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        urls = [f"https://127.0.0.1:{one}" for one in (port, proxy.server_address[1])]
        try:
            with tls_node(files, "proxied", f"--advertise-client-urls={','.join(urls)}", port=port):
                operator = Operator(f"--endpoints={urls[0]}", f"--cacert={files.ca}")
                operator.run("user", "add", "e", "--save-profile=e.toml")
        finally:
            proxy.shutdown()
    assert urls[1] in read_profile("e.toml").endpoints
    assert operator.errors == ""


def test_a_node_that_only_lags_causes_no_warning(root, monkeypatch):
    has_read = []
    member_list = BlockingClient.member_list

    def get_page(*_):
        if has_read:
            return 200, ""
        monkeypatch.setattr(BlockingClient, "member_list", lambda client: has_read.append(member_list(client)))
        return 403, "this node wants a certificate"

    monkeypatch.setattr("coord.cli.commands.users.saving_profiles.get_page", get_page)
    root.run("user", "add", "shop", "--save-profile=shop.toml")
    assert has_read
    assert "Warning" not in root.errors


@pytest.mark.parametrize(("setting", "allows"), [("prefix", "readwrite"), ("read-prefix", "read")])
def test_a_prefix_without_a_separator_passes_only_where_it_is_in_force(setting, allows, root):
    text = f"{SHOP}{setting} = ['a/', 'shop']"
    add = "user", "add", "shop:shop sesame", "--save-profile=shop.toml", f"--{setting}"
    root.apply(text, status=EXIT_INPUT)
    assert f"users.shop.{setting}: shop must end with a separator" in root.errors
    root.run(*add, "a/,shop", status=EXIT_ARGUMENTS)
    assert "use shop/ instead" in root.errors
    assert (root.run("user", "list"), Path("shop.toml").exists()) == ("root\n", False)

    root.run(*add, "a/")
    root.run(*add, "a/,shop", status=EXIT_ARGUMENTS)
    root.run("role", "grant-permission", "shop", allows, "shop", "--prefix")
    root.run(*add, "a/,shop")
    assert "a new cluster would refuse it" in root.errors
    for flags in ((), ("--check",)):
        assert root.apply(text, *flags) == MATCHES
        assert "a new cluster would refuse it" in root.errors
