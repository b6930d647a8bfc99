"""The second tutorial runs on a cluster from `coord init`, with real gunicorn, nginx and PostgreSQL.

A host is a directory and a loopback address, and its node runs without systemd. The installation is left out.
"""

from __future__ import annotations

import re
import shutil
import time
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from bench.launcher import free_port
from tests.docs.test_examples import BLOCK, ROOT
from tests.docs.test_tutorial import is_as_shown
from tests.docs.test_walkthrough import SECTION, Shell
from tests.lifecycle.processes import ENVIRON, kill_family
from tests.lifecycle.shop import PROCFILE, Shop

PAGE = (ROOT / "docs/tutorial-service.md").read_text(encoding="utf-8")
WAIT_S = 60
ORDER_ID = re.compile(r"[0-9a-f]{32}")
ASKS = re.compile(r"coord (services|put|endpoint)|curl -s 127|psql -Atc")
"""A reader repeats such a block until the shop has caught up."""


class Reader:
    """Has a shell on each host."""

    def __init__(self, shop: Shop) -> None:
        self.shells = [shop.enter_context(closing(Shell(host.directory))) for host in shop.hosts]
        self._ports = {"7379": shop.cluster.port, "8000": free_port(), "8080": free_port()}
        variables = shop.environ | ENVIRON | {"COORD_PROFILE": shop.cluster.members[0].directory / "coord/client.toml"}
        for shell in self.shells:
            shop.callback(kill_family, shell.bash.pid)
            shell.run("\n".join(f"export {name}='{value}'" for name, value in variables.items()))
        template = self.shells[0].directory / "nginx.conf.j2"
        template.write_text(self.local(template.read_text()))

    def local(self, text: str) -> str:
        return re.sub(r"(?<=:)\d{4}\b", lambda port: str(self._ports[port[0]]), text.replace("10.0.0.", "127.0.4."))

    def follow(self, commands: str, shown: str) -> None:
        shells = self.shells if commands.startswith("# on each host\n") else self.shells[:1]
        expected = ORDER_ID.sub("id", self.local(shown))
        deadline = time.monotonic() + WAIT_S
        for number, shell in enumerate(shells, 1):
            script = self.local(commands.replace("ADDRESS=10.0.0.1", f"ADDRESS=10.0.0.{number}"))
            while not is_as_shown(ORDER_ID.sub("id", printed := shell.run(f"{script}echo")), expected):
                assert ASKS.search(commands), f"{commands}\n{printed}"
                assert time.monotonic() < deadline, f"{commands}\n{printed}"
                time.sleep(1)


def test_the_page_shows_each_file_whole_and_they_have_at_most_150_lines() -> None:
    paths = (ROOT / "examples/shop").iterdir()
    files = {path.name: path.read_text(encoding="utf-8") for path in paths if path.is_file()}
    blocks = (match["code"] for match in BLOCK.finditer(PAGE))
    assert {named[1]: code for code in blocks if (named := re.match(r"(?:#|--) (\S+)\n", code))} == files
    assert sum(text.count("\n") for text in files.values()) <= 150


def test_the_page_starts_the_processes_of_the_procfile() -> None:
    assert not [name for name, command in PROCFILE.items() if f"\n{command} &> {name}.log &\n" not in PAGE]


@pytest.mark.slow
@pytest.mark.nightly
def test_each_step_prints_what_the_page_shows() -> None:
    # PostgreSQL's user cannot enter pytest's directories.
    with TemporaryDirectory(prefix="coord-tutorial-") as place, Shop(Path(place), {}) as shop:
        shop.directory.chmod(0o711)
        shop.cluster.found()
        shop.create_database()
        reader = Reader(shop)
        _, *parts = SECTION.split(PAGE)
        for title, body in zip(parts[::2], parts[1::2], strict=True):
            if title == "Start web servers and workers":
                for shell in reader.shells[1:]:
                    shutil.copy(reader.shells[0].directory / "shop.toml", shell.directory)
            elif title == "Lose a host":
                kill_family(reader.shells[2].bash.pid)
                shop.cluster.members[2].node.kill()
            blocks = BLOCK.findall(body)
            for (language, code), (following, shown) in zip(blocks, [*blocks[1:], ("", "")], strict=False):
                if language == "sh":
                    reader.follow(code, shown if following == "text" else "")
