"""The project's rules that no linter checks: layers, which package may use which library, sizes, purity, and lists.

Each test lists every place that breaks its rule. The failure message states the rule.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from functools import cached_property
from graphlib import TopologicalSorter
from pathlib import Path

import pytest
from attrs import field, fields, frozen

from coord.observe.events import CATALOGUE
from coord.observe.metrics import Metrics

ROOT = Path(__file__).parent.parent
SOURCE = ROOT / "src" / "coord"

LAYERS = (
    {"cli", "testing", "api_types"},
    {"hosts", "copying"},
    {"declared_users", "command_base"},
    {"server"},
    {"etcd"},
    {"node", "client"},
    {"store"},
    {"wal", "mvcc"},
    {"raft", "explain"},
    {"protocol", "observe"},
    {"transport"},
    {"loops"},
    {
        "_version",
        "types",
        "errors",
        "limits",
        "reasons",
        "codec",
        "config",
        "disk",
        "moved",
        "text",
        "files",
        "system",
        "remedies",
    },
)
"""A package imports only from the layers below its own. The lowest layer may import from itself."""

NODE_LAYERS = (
    {"startup"},
    {"compose"},
    {"service", "peer_handler", "handover"},
    {"inspect", "trust", "effects", "conditions", "turns"},
    {"node"},
    {"eligibility", "successors"},
    {"dispatch"},
    {"membership"},
    {"election"},
    {"snapshots"},
    {"writes"},
    {"clients", "locks", "deals", "authors"},
    {"reads"},
    {"storage"},
    {"peers", "watches", "leases"},
    {"core"},
    {"identity"},
)
"""The same for the folders and files of `node/`."""

OF_CLIENTS = {
    "protocol",
    "transport",
    "loops",
    "_version",
    "types",
    "errors",
    "limits",
    "reasons",
    "codec",
    "moved",
    "remedies",
    "text",
    "files",
    "system",
}
"""The only packages that the client may load, because it runs in other people's programs."""
BEHIND_COMMANDS = {"hosts", "copying", "declared_users", "command_base"}
"""The packages that do the work of commands, apart from their flags and output."""
BESIDE_COMMANDS = (
    "cli.guardian.",
    "cli.daemon_status",
    "cli.commands.monitoring.explain.",
    "cli.commands.monitoring.mixed_clusters",
    "cli.commands.monitoring.perf_load",
    "cli.commands.nodes.dev.",
    "cli.commands.services.addresses",
    "cli.commands.services.dns.",
    "cli.commands.services.render.",
)
"""The same for work that stands beside its command. There, only `command.py` and `dev_screen.py` face the user."""
RUNNING_NODES = {
    "cli.commands.nodes.serve",
    "cli.commands.nodes.etcd",
    "cli.commands.nodes.kubernetes",
    "hosts.kubernetes.pod",
    "cli.commands.hosts.setup",
    "hosts.setup.checks",
    "hosts.setup.copies",
    "hosts.recovery_check",
    "hosts.earlier_revisions",
    "hosts.setup.exchange",
    "hosts.setup.layout",
    "hosts.setup.membership",
    "hosts.setup.host",
    "hosts.setup.process",
    "hosts.setup.renumber",
    "cli.commands.hosts.renumber",
    "hosts.setup.leaving",
    "hosts.setup.removal",
    "cli.commands.hosts.leave",
    "hosts.setup.recovery",
    "hosts.setup.saved",
    "hosts.setup.steps",
    "hosts.setup.systemd",
    "copying.mirror.grpc_client",
    "cli.commands.nodes.dev.dev_screen",
    "cli.commands.hosts.upgrade.command",
    "cli.commands.hosts.upgrade.large_values",
    "cli.commands.backups.import_export.to_etcd_file",
    "cli.commands.backups.import_export.from_running_etcd",
    "cli.commands.backups.snapshot.bucket",
    "cli.commands.backups.snapshot.command",
    "cli.commands.backups.snapshot.etcd_counts",
    "cli.commands.backups.snapshot.save",
    "cli.commands.backups.snapshot.verify",
    "cli.commands.backups.snapshot.destination",
    "cli.commands.backups.snapshot.replacing",
    "cli.commands.backups.snapshot.diff",
    "cli.commands.backups.snapshot.download",
    "cli.commands.backups.snapshot.files",
    "cli.commands.backups.snapshot.founding",
    "cli.commands.backups.snapshot.listing",
    "cli.commands.backups.recover",
    "cli.commands.backups.snapshot.restore",
    "cli.commands.backups.snapshot.upload",
    "copying.importer.etcd_snapshot",
    "copying.importer.users",
    "copying.importer.running_etcd",
    "cli.commands.monitoring.explain.command",
    "cli.commands.nodes.dev.explanations",
    "cli.commands.monitoring.explain.log_sources.console",
    "cli.commands.monitoring.explain.log_sources.journal",
    "cli.commands.monitoring.explain.log_sources.nodes",
    "cli.commands.monitoring.explain.key_history.answer",
    "cli.commands.monitoring.explain.key_history.ends",
    "cli.commands.monitoring.explain.key_history.live",
    "cli.commands.monitoring.explain.key_history.own_releases",
    "cli.commands.monitoring.explain.key_history.search",
    "cli.commands.monitoring.explain.key_history.sentences",
    "cli.commands.monitoring.explain.key_history.periods",
    "cli.commands.monitoring.explain.report",
}
"""Commands that run nodes or work on their files, and so may load more than a client."""

PURE = {"protocol", "raft", "mvcc"}
IMPURE_MODULES = {
    "asyncio", "datetime", "glob", "io", "multiprocessing", "os", "pathlib", "random", "secrets", "select",
    "shutil", "signal", "socket", "subprocess", "sys", "tempfile", "threading", "time", "trio", "uuid",
}  # fmt: skip

HOMES = {
    "bcrypt": {"protocol"},
    "cbor2": {"codec"},
    "click": {"cli"},
    "cronsim": {"client"},
    "cryptography": {"hosts"},
    "dns": {"cli.commands.services.dns"},
    "h11": {"transport", "etcd"},
    "h2": {"copying"},
    "jinja2": {"cli.commands.services.render"},
    "lmdb": {"store"},
    "orjson": {"observe", "explain", "etcd", "node", "copying", "cli.commands.monitoring.explain"},
    "pytest": {"testing"},
    "rich": {"cli.progress"},
    "structlog": {"observe"},
    "tomlkit": {"hosts.profile_edits"},
    "trio": {"transport", "loops", "etcd", "node", "server", "client", "cli", "hosts", "testing"},
    "trio_websocket": {"transport"},
    "websockets": {"transport"},
    "yaml": {"config"},
}

FILE_LINES_MAX = 1200
"""An alarm: a longer file probably holds two ideas. Never cut a file just to fit."""
FUNCTION_LINES_MAX = 100
FOLDER_FILES_MAX = 25

CLASSIFIERS = {
    "client.core.retry.is_at_limit": "one of the refusals for too many requests",
    "client.recipes.lease.deadline._is_session_of_other_user": "one of the refusals of a permission",
    "errors.kind_of": "the errors of coord and etcd",
    "etcd.status._text_of": "coord's errors, for the clients of etcd",
    "node.snapshots.receiver.rejection_of": "the refusal of a snapshot",
    "explain.uncoded_reasons": "the logs of releases whose reasons have no code",
    "loops.on_asyncio.scopes": "anyio's cancellations",
    "store.lmdb.env.translate": "the errors of LMDB",
    "copying.bucket.answers": "the errors of obstore",
    "copying.bucket.failures": "the answers of object storage",
    "testing.async_fixtures": "the errors of libraries that need asyncio",
    "hosts.kubernetes.advice": "the advice for hosts, also in the refusals of other members",
    "cli.commands.monitoring.explain.log_sources.journal": "the messages of systemd",
    "hosts.setup.renumber._lacks_quorum": "the page /readyz",
    "hosts.setup.keys.is_key_refused": "the refusal of a handshake",
    "transport.tls.context._load_certificate": "the reasons of OpenSSL",
    "transport.tls.socket": "the reasons of OpenSSL",
}
"""The modules and functions at which a text arrives that has no code, and what they classify."""
ERROR_TEXT = re.compile(
    r"(str|repr)\(\w*(error|failure|cause)\w*(\[0\])?\)"
    r"|(.*\.)?\w*(error|failure|refusal|why)\w*\.(text|args\[0\])"
    r"|(.*\.)?(error|reason|why)|.*\.(message|strerror)"
    r"|.*(\.text\(|\.get\(|\[)'(error|reason|why)'.*"
)
"""How the text of an error or of an event's reason is written."""

EVENT_NAME = re.compile(r"[a-z]+\.[a-z_]+\.[a-z_]+")

RULES = ROOT / "docs" / "internals" / "rules.md"
CITATION = re.compile(r"\b(?:([SIP])(\d{1,2})(?:–\1(\d{1,2}))?|[Ll]aw (\d{1,2}))\b")
"""`S4`, `law 7`, or several at once: `S17–S19`."""


@frozen(eq=False)
class Module:
    """A source file. `name` is the module's name without `coord.`, and `package` is its first part."""

    path: Path
    name: str
    text: str = field(repr=False)

    @cached_property
    def nodes(self) -> list[ast.AST]:
        """Parsing all files takes seconds, which a worker that only collects these tests must not spend."""
        return list(ast.walk(ast.parse(self.text)))

    @property
    def package(self) -> str:
        return self.name.partition(".")[0]

    def at(self, node: ast.AST) -> str:
        return f"{self.path.relative_to(ROOT)}:{getattr(node, 'lineno', 1)}"


def read_modules(directory: Path) -> list[Module]:
    modules = []
    for path in sorted(directory.rglob("*.py")):
        name = ".".join(path.relative_to(directory).with_suffix("").parts).removesuffix("__init__").rstrip(".")
        modules.append(Module(path, name, path.read_text(encoding="utf-8")))
    return modules


MODULES = read_modules(SOURCE)


def imports(module: Module) -> Iterator[tuple[ast.AST, str]]:
    """Yield every import, also those inside functions, as (place, dotted name)."""
    for node in module.nodes:
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield node, alias.name
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{module.at(node)}: a relative import"
            for alias in node.names:
                yield node, f"{node.module}.{alias.name}"


def own_imports(module: Module) -> Iterator[tuple[ast.AST, str]]:
    """Yield imports from coord as (place, package)."""
    for node, name in imports(module):
        top, _, rest = name.partition(".")
        if top == "coord" and rest and not rest.startswith("__"):
            yield node, rest.partition(".")[0]


def layer(package: str) -> int:
    return next(number for number, packages in enumerate(LAYERS) if package in packages)


def test_every_package_has_its_layer() -> None:
    known = set().union(*LAYERS)
    assert {module.package for module in MODULES} - {"", "__main__"} <= known


def test_no_folder_of_code_has_too_many_files() -> None:
    """A reader can take in a short listing. Give some files that share a subject a folder of their own."""
    roots = [SOURCE, ROOT / "tests", ROOT / "simulators", ROOT / "bench"]
    files = [path for root in roots for path in root.rglob("*") if path.is_file() and path.suffix != ".pyc"]
    sizes = Counter(str(path.parent.relative_to(ROOT)) for path in files)
    assert not {folder: size for folder, size in sizes.items() if size > FOLDER_FILES_MAX}


def test_every_package_introduces_itself() -> None:
    """Its docstring says in one line what it holds, and then where a reader should begin."""
    texts = {module.path: module.text for module in MODULES}
    wrong = [
        str(folder.relative_to(ROOT))
        for folder in sorted({path.parent for path in texts})
        if "\n\n" not in (ast.get_docstring(ast.parse(texts.get(folder / "__init__.py", ""))) or "")
    ]
    assert not wrong, "\n".join(wrong)


def test_a_package_imports_only_from_lower_layers() -> None:
    lowest = len(LAYERS) - 1
    known = set().union(*LAYERS)
    wrong = [
        f"{module.at(node)}: {module.package} imports {package}"
        for module in MODULES
        if module.package in known
        for node, package in own_imports(module)
        if package in known and package != module.package
        if layer(package) <= layer(module.package) and layer(package) != lowest
    ]
    assert not wrong, "\n".join(wrong)


def test_a_part_of_the_node_imports_only_from_lower_layers() -> None:
    depths = {part: depth for depth, parts in enumerate(NODE_LAYERS) for part in parts}
    parts = {module: module.name.split(".")[1] for module in MODULES if module.name.startswith("node.")}
    assert set(parts.values()) == depths.keys()
    wrong = [
        f"{module.at(node)}: {part} imports {other}"
        for module, part in parts.items()
        for node, name in imports(module)
        if name.startswith("coord.node.")
        if (other := name.split(".")[2]) != part and depths[other] <= depths[part]
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("package", ["coord", "simulators"])
def test_no_files_import_each_other(package: str) -> None:
    """Imports for types and imports inside functions count too: a `Protocol` ends such a cycle."""
    modules = MODULES if package == "coord" else read_modules(ROOT / package)
    names = {f"{package}.{module.name}".rstrip("."): module for module in modules}
    graph = {
        name: {one if one in names else one.rpartition(".")[0] for _, one in imports(module)} - {name}
        for name, module in names.items()
    }
    assert set(TopologicalSorter(graph).static_order()) >= names.keys()  # raises `CycleError`, which names the files


def test_the_client_and_its_commands_import_nothing_of_the_server() -> None:
    wrong = []
    for module in MODULES:
        allowed = {
            "": OF_CLIENTS | {"client", "api_types"},
            "api_types": OF_CLIENTS | {"client"},
            "client": OF_CLIENTS | {"client"},
            "cli": OF_CLIENTS | BEHIND_COMMANDS | {"client", "cli"},
            **dict.fromkeys(BEHIND_COMMANDS, OF_CLIENTS | BEHIND_COMMANDS | {"client"}),
        }.get(module.package)
        if allowed is None or module.name in RUNNING_NODES:
            continue
        for node, package in own_imports(module):
            if package in set().union(*LAYERS) and package not in allowed:
                wrong.append(f"{module.at(node)}: {module.name or 'coord'} imports {package}")
    assert not wrong, "\n".join(wrong)


def loaded_by(statement: str) -> set[str]:
    script = f"import sys; {statement}; print(*sys.modules)"
    run = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True, timeout=60)
    return set(run.stdout.split())


def test_importing_the_client_loads_nothing_of_the_server() -> None:
    loaded = loaded_by("import coord.client")
    allowed = {f"coord.{package}" for package in OF_CLIENTS | {"client"}}
    ours = {".".join(name.split(".")[:2]) for name in loaded if name.startswith("coord.")}
    assert ours <= allowed
    assert not loaded & {"lmdb", "structlog", "orjson", "click"}


@pytest.mark.slow
def test_the_blocking_client_loads_no_trio() -> None:
    assert not loaded_by("import coord.client.sync.client") & {"trio", "lmdb", "structlog", "asyncio"}
    assert not loaded_by("import coord; coord.connect_sync") & {"trio", "lmdb", "structlog", "asyncio"}
    # The same holds for the recipes, and for the commands that use them.
    recipes = [module.name for module in MODULES if module.name.startswith("client.recipes.")]
    assert len(recipes) >= 10
    commands = [
        "cli.commands.locks.lock",
        "cli.commands.locks.elect",
        "cli.commands.services.register",
        "cli.commands.services.discover",
    ]
    statement = "; ".join(f"import coord.{name}" for name in [*recipes, *commands])
    assert not loaded_by(statement) & {"trio", "lmdb", "structlog", "asyncio"}


@pytest.mark.slow
def test_a_client_on_trio_loads_no_asyncio() -> None:
    assert "asyncio" not in loaded_by("import coord.client.client")


@pytest.mark.slow
def test_an_async_client_loads_no_event_loop_for_threads() -> None:
    """The blocking client's driver and its loop would add a tenth to the start of an async program.

    The recipes have both faces in one file, so they may name those only for type checkers. `connect` loads all recipes.
    """
    of_threads = {"coord.client.sync.driver", "coord.client.sync.portal", "coord.loops.on_threads"}
    assert not loaded_by("import coord; coord.connect()") & of_threads


@pytest.mark.slow
def test_a_node_starts_without_recipes_and_without_the_tools_that_repair_its_data() -> None:
    """It would keep them in memory for good."""
    commands = [f"coord.cli.commands.nodes.{name}" for name in ("serve", "etcd", "kubernetes")]
    loaded = loaded_by(f"import coord.server.main, {', '.join(commands)}")
    unneeded = ("coord.client.recipes", "coord.client.sync", "coord.store.offline.restore", "coord.server.clients.join")
    assert not [name for name in loaded if name.startswith(unneeded)]


def test_no_module_of_a_node_imports_a_recipe() -> None:
    """Imports inside functions count too, and so do those of the client's modules that a node imports."""
    by_name = {module.name: module for module in MODULES}
    reached = [module for module in MODULES if module.package in {"server", "etcd", "node"}]
    wrong = []
    for module in reached:
        for node, name in imports(module):
            inner = name.removeprefix("coord.")
            other = by_name.get(inner) or by_name.get(inner.rpartition(".")[0])
            if inner.startswith("client.recipes"):
                wrong.append(f"{module.at(node)}: imports {name}")
            elif other and other.package == "client" and other not in reached:
                reached.append(other)
    assert by_name["client.work_keys.queue_counts"] in reached
    assert not wrong, "\n".join(wrong)


def test_the_engines_of_commands_print_nothing() -> None:
    """They report to a callback, so that the command decides on the format and the stream."""
    wrong = [
        module.at(node)
        for module in MODULES
        if module.package in BEHIND_COMMANDS or module.name.startswith(BESIDE_COMMANDS)
        if module.path.name not in {"command.py", "dev_screen.py"}
        for node in module.nodes
        if isinstance(node, ast.Name | ast.Attribute) and ast.unparse(node) in {"print", "sys.stdout", "sys.stderr"}
    ]
    assert not wrong, "\n".join(wrong)


def test_commands_do_not_reach_into_the_driver_of_a_client() -> None:
    """What they need beyond its public methods is in `client/sync/for_commands.py`."""
    commands = [module for module in MODULES if module.package in {"cli", *BEHIND_COMMANDS}]
    assert not [module.name for module in commands if re.search(r"\b_driver\b", module.text)]


def test_only_the_plugin_knows_pytest() -> None:
    """pytest is no dependency of coord: the simulators also work without it."""
    assert [module.name for module in MODULES for _, name in imports(module) if name.partition(".")[0] == "pytest"] == [
        "testing.pytest_plugin"
    ]


@pytest.mark.slow
def test_cryptography_is_imported_lazily_and_only_by_the_certificate_tools() -> None:
    """cryptography is slow to load: nodes, clients and other commands do without it."""
    users = {module.name for module in MODULES for _, name in imports(module) if name.startswith("cryptography")}
    assert {name.rpartition(".")[0] for name in users - {"hosts.certs"}} == {"hosts.certs"}
    assert "cryptography" not in loaded_by("import coord.cli.commands.users.cert")


@pytest.mark.slow
def test_tomlkit_is_imported_only_for_an_edit() -> None:
    assert "tomlkit" not in loaded_by("import coord.hosts.profile_edits")


@pytest.mark.slow
def test_the_plugin_costs_a_run_of_pytest_nothing_until_a_test_asks_for_a_cluster() -> None:
    loaded = loaded_by("import coord.testing.pytest_plugin")
    assert not loaded & {"trio", "lmdb", "structlog", "coord.client", "coord.node"}


def test_each_library_is_imported_only_by_its_own_packages() -> None:
    wrong = [
        f"{module.at(node)}: {library} belongs to {', '.join(sorted(HOMES[library]))}"
        for module in MODULES
        for node, name in imports(module)
        if (library := name.partition(".")[0]) in HOMES
        if not any(f"{module.name}.".startswith(f"{home}.") for home in HOMES[library])
    ]
    assert not wrong, "\n".join(wrong)


def test_pure_cores_have_no_clock_randomness_task_or_file() -> None:
    """S15 and law 1: decisions depend only on the input, so that every member and every replay decides the same."""
    wrong = []
    for module in MODULES:
        if module.package not in PURE:
            continue
        for node, name in imports(module):
            if name.partition(".")[0] in IMPURE_MODULES:
                wrong.append(f"{module.at(node)}: imports {name}")
        for node in module.nodes:
            if isinstance(node, ast.AsyncFunctionDef | ast.Await | ast.AsyncFor | ast.AsyncWith):
                wrong.append(f"{module.at(node)}: async")
            elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in {"open", "print"}:
                wrong.append(f"{module.at(node)}: {node.func.id}()")
    assert not wrong, "\n".join(wrong)


def is_set(node: ast.expr) -> bool:
    made = isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in {"set", "frozenset"}
    return made or isinstance(node, ast.Set | ast.SetComp)


def test_pure_cores_do_not_iterate_over_unsorted_sets() -> None:
    """S15: the order of a set of bytes differs between processes."""
    wrong = [
        module.at(node.iter)
        for module in MODULES
        if module.package in PURE
        for node in module.nodes
        if isinstance(node, ast.For | ast.comprehension) and is_set(node.iter)
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.slow
def test_files_and_functions_are_within_their_size_limits() -> None:
    wrong = []
    for module in [*MODULES, *read_modules(ROOT / "simulators"), *read_modules(ROOT / "bench")]:
        lines = module.text.count("\n")
        if lines > FILE_LINES_MAX:
            wrong.append(f"{module.at(module.nodes[0])}: {lines} lines, {FILE_LINES_MAX} are allowed")
        for node in module.nodes:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                lines = (node.end_lineno or 0) - node.lineno + 1
                if lines > FUNCTION_LINES_MAX:
                    wrong.append(f"{module.at(node)}: {node.name} has {lines} lines, {FUNCTION_LINES_MAX} are allowed")
    assert not wrong, "\n".join(wrong)


def matches_on_text(function: ast.AST) -> Iterator[ast.AST]:
    """Yield each place that compares the text of an error with words, or searches it."""
    nodes = list(ast.walk(function))
    aliases: set[str] = set()

    def is_text(node: ast.AST) -> bool:
        written = re.sub(r"\.(lower|strip)\(\)$", "", ast.unparse(node))
        return written in aliases or bool(ERROR_TEXT.fullmatch(written))

    def is_wording(node: ast.AST) -> bool:
        if isinstance(node, ast.Tuple | ast.Set | ast.List):
            return any(map(is_wording, node.elts))
        if isinstance(node, ast.Constant):
            return isinstance(node.value, str) and node.value != ""
        return isinstance(node, ast.JoinedStr) or bool(re.fullmatch(r"[A-Z_]+|.*\)\.text", ast.unparse(node)))

    aliases |= {ast.unparse(one.targets[0]) for one in nodes if isinstance(one, ast.Assign) and is_text(one.value)}
    for node in nodes:
        if isinstance(node, ast.Compare) and not isinstance(node.ops[0], ast.Is | ast.IsNot):
            sides = (node.left, *node.comparators)
            if any(map(is_wording, sides)) and any(map(is_text, sides)):
                yield node
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            is_method = node.func.attr in {"startswith", "endswith", "find", "count"} and is_text(node.func.value)
            if is_method or (node.func.attr in {"search", "match", "fullmatch"} and any(map(is_text, node.args))):
                yield node


@pytest.mark.slow
def test_only_classifiers_decide_by_the_text_of_an_error() -> None:
    """Two places that search a text come to disagree. Ask for `kind`, `cause` or `reason_code` instead."""
    wrong = {
        f"{module.at(node)}: {ast.unparse(node)}"
        for module in MODULES
        if module.name not in CLASSIFIERS
        for function in module.nodes
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        if f"{module.name}.{function.name}" not in CLASSIFIERS
        for node in matches_on_text(function)
    }
    text = "(message|reason|detail)"
    in_page = re.compile(rf'{text}(\.(includes|startsWith|endsWith|match)\(| [=!]== "\w+ )|\.test\([\w.]*{text}\)')
    wrong |= {
        f"{path.relative_to(ROOT)}: {line.strip()}"
        for path in SOURCE.rglob("*.js")
        for line in path.read_text(encoding="utf-8").splitlines()
        if in_page.search(line) and "REFUSALS" not in line
    }
    assert not wrong, "\n".join(sorted(wrong))


def test_matches_on_the_text_of_an_error_are_found() -> None:
    for code in (
        "'certificate' in str(error)",
        "text = str(error)\n'TLS' in text.lower()",
        "error.text == errors.no_space().text",
        "failure.text.startswith(_LIMITS)",
        "reason in RESUME_REASONS",
        "'hands over' in event.text('reason')",
        "_PATTERN.search(health.error)",
    ):
        assert list(matches_on_text(ast.parse(code))), code


@pytest.mark.slow
def test_the_source_has_no_markers_of_unfinished_work() -> None:
    words = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")
    wrong = [str(module.path.relative_to(ROOT)) for module in MODULES if words.search(module.text)]
    assert not wrong, "\n".join(wrong)


@pytest.mark.slow
def test_no_module_is_dead() -> None:
    used = {"", "cli.start", "cli.__main__", "__main__"}
    for module in MODULES:
        for _, name in imports(module):
            if name.startswith("coord."):
                inner = name.removeprefix("coord.")
                used |= {inner, inner.rpartition(".")[0]}
        # Commands and the package's public names are imported lazily, by names in strings.
        used |= {
            node.value.removeprefix("coord.").partition(":")[0]
            for node in module.nodes
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value.startswith("coord.")
        }
    dead = [
        module.name
        for module in MODULES
        if module.name not in used and module.package != "testing" and module.path.name != "__init__.py"
    ]
    assert not dead, dead


def strings(module: Module) -> Iterator[tuple[ast.Constant, str]]:
    for node in module.nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node, node.value


def outside(*names: str) -> list[Module]:
    return [module for module in MODULES if module.name not in names and module.package != "testing"]


def test_every_event_that_is_logged_is_in_the_catalogue() -> None:
    areas = {name.partition(".")[0] for name in CATALOGUE}
    wrong = [
        f"{module.at(node)}: {text}"
        for module in outside("observe.events", "moved")
        for node, text in strings(module)
        if EVENT_NAME.fullmatch(text) and text.partition(".")[0] in areas and text not in CATALOGUE
    ]
    assert not wrong, "\n".join(wrong)


def test_every_event_is_logged_with_the_fields_of_the_catalogue() -> None:
    wrong = []
    for module in outside("observe.events"):
        for node in module.nodes:
            if not isinstance(node, ast.Call) or not node.args or not isinstance(node.args[0], ast.Constant):
                continue
            if ast.unparse(node.func) in {"logs.named", "self.named"}:
                continue  # `coord explain` looks events up by their names
            if ast.unparse(node.func).endswith("admits"):
                continue  # a rate is asked for by the event's name
            spec = CATALOGUE.get(str(node.args[0].value))
            given = {keyword.arg for keyword in node.keywords}
            if spec is None or None in given:
                continue
            if odd := (given - {"term", "role"}) ^ spec.fields.keys():
                wrong.append(f"{module.at(node)}: {spec.name}: missing or unknown: {', '.join(sorted(map(str, odd)))}")
    assert not wrong, "\n".join(wrong)


def test_every_event_of_the_catalogue_is_logged_somewhere() -> None:
    logged = {
        text for module in outside("observe.events", "cli.commands.nodes.dev.log_format") for _, text in strings(module)
    }
    assert not sorted(CATALOGUE.keys() - logged)


def test_every_metric_is_counted_somewhere() -> None:
    counted: set[str] = set()
    for module in outside("observe.metrics"):
        counted |= {node.attr for node in module.nodes if isinstance(node, ast.Attribute)}
    exported = {attribute.name for attribute in fields(Metrics) if attribute.metadata}
    assert not sorted(exported - counted)


def citations(path: Path) -> set[str]:
    """Return the rules that a file cites, named as on their page."""
    found = set()
    for letter, first, last, law in CITATION.findall(path.read_text(encoding="utf-8")):
        if law:
            found.add(f"Law {law}")
        else:
            found |= {f"{letter}{number}" for number in range(int(first), int(last or first) + 1)}
    return found


@pytest.mark.slow
def test_every_rule_that_is_cited_is_on_the_page_of_rules() -> None:
    known = set(re.findall(r"^### ([^:]+):", RULES.read_text(encoding="utf-8"), re.MULTILINE))
    wrong = [
        f"{path.relative_to(ROOT)}: {rule} is not in {RULES.relative_to(ROOT)}"
        for directory in (SOURCE, ROOT / "simulators", ROOT / "tests", RULES.parent)
        for path in sorted(directory.rglob("*"))
        if path.suffix in {".py", ".cddl", ".txt", ".md"}
        for rule in sorted(citations(path) - known)
    ]
    assert not wrong, "\n".join(wrong)


def test_every_rule_is_cited_by_the_code_and_the_tests_that_its_page_names() -> None:
    wrong = []
    for section in re.split(r"^### ", RULES.read_text(encoding="utf-8"), flags=re.MULTILINE)[1:]:
        rule = section.partition(":")[0]
        code, _, tests = section.partition("\nCode: ")[2].partition("Tests: ")
        kept = [(ROOT if name.startswith("simulators/") else SOURCE) / name for name in re.findall("`(.+?)`", code)]
        tested = [ROOT / name for name in re.findall("`(tests/.+?)`", tests)]
        if not kept or not tested:
            wrong.append(f"{rule}: the page names no code, or no test")
        for path in kept + tested:
            if not path.is_file() or rule not in citations(path):
                wrong.append(f"{rule}: {path.relative_to(ROOT)} is gone, or does not cite it")
    assert not wrong, "\n".join(wrong)
