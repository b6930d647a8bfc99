"""`make mutate`, on a small project of its own."""

import fcntl
import os
import re
import subprocess
import sys
import time
from pathlib import Path
from textwrap import dedent

import pytest

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]

OLD = "def old(x):\n    return x > 1\n"
NEW = """
    class Box:
        def __init__(self, size):
            self.size = size

        @property
        def is_large(self):
            return self.size > 10
"""
TESTS = """
    from shop.box import Box, old

    def test_box():
        old(1)
        assert Box(11).is_large
        assert not Box(5).is_large
"""
SURVIVOR = "src/shop/box.py Box.is_large\n- return self.size > 10\n+ return self.size >= 10\n"


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(dedent(text))


@pytest.fixture
def project(tmp_path):
    write(tmp_path, {"src/shop/box.py": OLD, "pytest.ini": ""})
    for command in ("init -q", "add .", "-c user.name=a -c user.email=a@example.org commit -qm old"):
        subprocess.run(["git", *command.split()], cwd=tmp_path, check=True)
    write(tmp_path, {"src/shop/box.py": OLD + dedent(NEW), "tests/test_box.py": TESTS})
    return tmp_path


def start(project, *flags):
    environ = {**os.environ, "PYTHONPATH": f"{ROOT}:src", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "scripts.mutate", "HEAD", *flags]
    return subprocess.Popen(
        command, cwd=project, env=environ, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def mutate(project, *flags):
    with start(project, *flags) as process:
        output = process.communicate()[0]
    return process.returncode, output


def test_survivors_and_lines_without_a_test_are_reported_until_they_have_a_reason(project):
    write(project, {"src/shop/lid.py": "def close(box):\n    box.close()\n"})
    status, output = mutate(project)
    assert status == 1, output
    assert f"src/shop/box.py:10: survived 1 of 1 tests\n{SURVIVOR}" in output
    assert "src/shop/lid.py close: no test runs line 2" in output
    assert "4 mutants, 0 harmless: 2 killed, 1 survived, 1 run by no test, 0 not tried" in output

    write(project, {"scripts/mutate/harmless/shop.txt": SURVIVOR})
    status, output = mutate(project)
    assert (status, "add a line 'Reason: ...'" in output) == (2, True)

    gone = "src/shop/box.py Box.gone\nReason: It was."
    write(project, {"scripts/mutate/harmless/shop.txt": f"{SURVIVOR}Reason: No box has this size.\n\n{gone}"})
    status, output = mutate(project, "--paths", "src/shop/box.py")
    assert status == 0, output
    assert "3 mutants, 1 harmless: 2 killed, 0 survived" in output
    assert "This mutant is gone. Remove it from scripts/mutate/harmless/:\nsrc/shop/box.py Box.gone" in output


@pytest.mark.nightly
def test_a_function_whose_assert_pytest_would_rewrite_gets_its_mutants(project):
    """pytest rewrites all modules of a package that has a plugin, as coord has."""
    files = {
        "src/shop/box.py": OLD + "def size(box):\n    assert box\n    return len(box)\n",
        "tests/conftest.py": "import pytest\npytest.register_assert_rewrite('shop')\n",
        "tests/test_box.py": "from shop.box import size\ndef test_size():\n    assert size('ab') == 2\n",
    }
    write(project, files)
    assert "1 mutants, 0 harmless: 1 killed" in mutate(project)[1]


@pytest.mark.nightly
def test_a_generator_may_lose_its_only_yield(project):
    files = {
        "pytest.ini": "[pytest]\nfilterwarnings = error\n",
        "src/shop/each.py": "def each(box):\n    yield from box\n",
        "tests/test_each.py": "from shop.each import each\ndef test_each():\n    assert list(each('a')) == ['a']\n",
    }
    write(project, files)
    status, output = mutate(project, "--paths", "src/shop/each.py")
    assert (status, "1 mutants, 0 harmless: 1 killed" in output) == (0, True), output


@pytest.mark.nightly
def test_a_mutant_that_does_not_compile_counts_as_killed(project):
    counter = """
        def count():
            total = 0
            def add():
                nonlocal total
                total = 1
            add()
            return total
    """
    test = "from shop.count import count\ndef test_count():\n    assert count() == 1\n"
    write(project, {"src/shop/count.py": counter, "tests/test_count.py": test})
    output = mutate(project, "--paths", "src/shop/count.py")[1]
    assert "SyntaxError" not in output
    assert "0 not tried" in output


@pytest.mark.nightly
def test_mutants_reach_functions_that_the_collection_of_tests_has_frozen(project):
    write(project, {"tests/conftest.py": "import gc\ndef pytest_collection_finish():\n    gc.freeze()"})
    output = mutate(project)[1]
    assert "2 killed, 1 survived" in output


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("tests", "complaint"),
    [
        ("def test_wrong():\n    assert 1 == 2", "test_wrong fails without a mutant"),
        ("import missing", "No module named 'missing'"),
        (
            "from shop.box import Box\nran = []\ndef test_first():\n    ran.append(1)\n"
            "def test_second():\n    assert Box(1) and ran",
            "test_second fails or hangs without a mutant, when it runs alone",
        ),
    ],
)
def test_a_test_that_fails_without_a_mutant_kills_none(project, tests, complaint):
    write(project, {"tests/test_box.py": tests})
    status, output = mutate(project)
    assert (status, complaint in output) == (2, True), output


@pytest.mark.nightly
def test_a_slow_shared_fixture_is_no_hang(project):
    fixture = "@pytest.fixture(scope='module', autouse=True)\ndef server():\n    time.sleep(3.5)\n"
    tests = "def test_first():\n    pass\ndef test_second():\n    assert Box(1)"
    write(project, {"tests/test_box.py": f"import time, pytest\nfrom shop.box import Box\n{fixture}{tests}"})
    status, output = mutate(project)
    assert status != 2, output


@pytest.mark.nightly
def test_a_mutant_that_hangs_is_in_no_file_and_ends_also_after_a_kill(project):
    source = "def wait(done):\n    done.set()\n"
    tests = """
        import fcntl, pathlib, threading
        from shop.wait import wait

        def test_wait():
            wait(done := threading.Event())
            if not done.is_set():
                fcntl.flock(file := open("lock", "w"), fcntl.LOCK_EX)
                pathlib.Path("hangs").touch()
                done.wait()
    """
    write(project, {"src/shop/wait.py": source, "tests/test_wait.py": tests})
    with start(project, "--paths", "src/shop/wait.py") as process:
        while not (project / "hangs").exists():
            assert process.poll() is None
            time.sleep(0.02)
        process.kill()
    assert (project / "src/shop/wait.py").read_text() == source
    with (project / "lock").open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)

    status, output = mutate(project, "--paths", "src/shop/wait.py")
    assert (status, "1 mutants, 0 harmless: 1 killed" in output) == (0, True), output


@pytest.mark.nightly
def test_a_file_with_many_slow_mutants_leaves_time_for_the_others(project):
    tests = """
        import time
        from shop.a import fill
        from shop.box import Box

        def test_both():
            fill(items := [])
            time.sleep(0.2 * (len(items) != 200))
            assert len(items) == 200 and Box(11).is_large and not Box(10).is_large
    """
    write(project, {"src/shop/a.py": "def fill(items):\n" + "    items.append(1)\n" * 200, "tests/test_box.py": tests})
    status, output = mutate(project, "--minutes", "0.15")
    assert status == 0, output
    assert "src/shop/box.py: 3 killed, 0 survived, 0 run by no test, 0 not tried" in output
    assert re.search(r"src/shop/a.py: \d+ killed, 0 survived, 0 run by no test, 1\d\d not tried", output)


@pytest.mark.parametrize(
    ("line", "mutated"),
    [
        ("return a is not b", {"pass", "return a is b"}),
        (
            "x = (a and not b) * 2",
            {"pass", "x = (a) * 2", "x = (not b) * 2", "x = (a and b) * 2", "x = (a and not b) / 2"},
        ),
        ("f('é', abs(a), c=True)", {"pass", "f('é', (a), c=True)", "f('é', abs(a), c=False)"}),
        ("if a: ...", {"if True: ...", "if False: ..."}),
        ("x: int | None = min(a)", set()),
    ],
)
def test_the_kinds_of_mutants(tmp_path, line, mutated):
    from scripts.mutate.mutants import mutants_of

    write(tmp_path, {"a.py": f"LIMIT = 1 + 1\ndef f(a, b=True):\n    {line}\n"})
    assert {mutant.mutated.splitlines()[2].strip() for mutant in mutants_of(tmp_path / "a.py").values()} == mutated
