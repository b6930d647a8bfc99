"""Hosts for the runbooks: directories with their own addresses, and stand-ins for the commands that need root."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from bench.launcher import free_port

ROOT = Path(__file__).parents[3]
ANSWERS = "a secret \n" * 3
"""What is typed if a command asks for passwords."""
BLOCK_TIMEOUT_S = 180.0
_SYSTEM_PATH = re.compile(r"(?<![\w/])(?=/(?:etc|var/lib|srv)/)")
_CURL = """
import ssl, sys, urllib.request
url = sys.argv[-1]
try:
    context = ssl._create_unverified_context()
    if "--cert" in sys.argv:
        context.load_cert_chain(*(sys.argv[sys.argv.index(flag) + 1] for flag in ("--cert", "--key")))
    page = urllib.request.urlopen(url, context=context)
except (OSError, urllib.request.http.client.HTTPException):
    sys.exit(22)
print(page.read().decode())
"""
_PRELUDE = r"""
set -e -o pipefail
[ ! -f "$VARIABLES" ] || . "$VARIABLES"
coord() { "$PYTHON" -W error -m coord "$@" <<< "$ANSWERS"; }
curl() { "$PYTHON" -I -S -c "$CURL" "$@"; }
useradd() { if [ -e "$HOST/users/${!#}" ]; then return 9; fi; touch "$HOST/users/${!#}"; }
chown() { [ -e "$HOST/users/$2" ]; }
install() {  # The owner goes into a file beside what is installed.
  local words=() owner=root file
  while (($#)); do
    if [ "$1" = -o ]; then owner=$2; shift; [ -e "$HOST/users/$owner" ]; else words+=("$1"); fi; shift
  done
  command install "${words[@]}"
  for file in "${words[@]}"; do [ ! -f "$file" ] || echo "$owner" > "$HOST/owners/${file##*/}"; done
}
unit() { sed -n "s/^$1=//p" "$HOST/etc/systemd/system/coord.service"; }
start_unit() {
  local file
  for file in $(sed -n 's/^[a-z-]*-file = "\(.*\)"/\1/p' "$HOST/etc/coord/coord.toml"); do
    [ "$(stat -c %a "$file")" = 644 ] || [ "$(cat "$HOST/owners/${file##*/}")" = "$(unit User)" ] ||
      { echo "the unit cannot read $file"; return 1; }
  done
  cd "$HOST/var/lib"
  mkdir -p $(unit StateDirectory) $(sed -sn 's/^StateDirectory=//p' "$HOST"/etc/systemd/system/*.d/* 2> /dev/null)
  : > "$HOST/start.log"
  env -i "$PYTHON" -W error -m coord $(unit ExecStart | cut -d ' ' -f 2- | sed "s|%E|$HOST/etc|") \
    < /dev/null >> "$HOST/start.log" 2>&1 &
  echo $! > "$HOST/pid"
  until grep -q client.listener.opened "$HOST/start.log"; do
    is_running || { cat "$HOST/start.log"; return 1; }
    command sleep 0.05
  done
  cd "$OLDPWD"
}
is_running() { [ -f "$HOST/pid" ] && grep -qsv ') Z ' "/proc/$(cat "$HOST/pid")/stat"; }
stop_unit() {
  ! is_running || kill "$(cat "$HOST/pid")"
  while is_running; do command sleep 0.05; done
  rm -f "$HOST/pid"
}
systemctl() {
  case $1 in
    enable | start) start_unit ;;
    stop) stop_unit ;;
    restart) stop_unit; start_unit ;;
    status) is_running ;;
    daemon-reload) ;;
    *) return 1 ;;
  esac
}
"""


class Host:
    """The host with the address 10.0.0.`number` on the pages. Its node is `n<number>`."""

    def __init__(self, place: Path, number: int, ports: dict[str, str]) -> None:
        self.name = f"n{number}"
        self.root = place / self.name
        self.home = self.root / "home"
        self._number = number
        self._ports = ports
        self._place = place
        for name in ("home", "users", "owners", "etc/systemd/system", "var/lib"):
            (self.root / name).mkdir(parents=True)

    def local(self, text: str) -> str:
        """Return a command or a setting with the paths, addresses and ports of this test."""
        text = _SYSTEM_PATH.sub(str(self.root), text).replace("/opt/coord/share/coord", str(ROOT / "configs"))
        text = text.replace("127.0.0.1", f"127.0.1.{self._number}").replace("10.0.0.", "127.0.2.")
        return re.sub(r"(?<=:)73(?:79|80)\b", lambda port: self._ports[port[0]], text)

    def run(self, block: str) -> str:
        """Run commands, which must all succeed, and return their output. All hosts share the exported variables."""
        block = re.sub(r"\bn1(?=\.)", self.name, block)
        script = f"{_PRELUDE}\n{self.local(block)}\n{{ export -p | grep ' COORD_' || true; }} > variables"
        script += '\nmv variables "$VARIABLES"'
        environ = {"PATH": os.environ["PATH"], "no_proxy": "*", "PYTHON": sys.executable, "ANSWERS": ANSWERS}
        environ |= {"CURL": _CURL, "HOST": str(self.root), "VARIABLES": str(self._place / "variables")}
        output = self.root / "output"
        with output.open("wb") as file:
            # A session of its own has no terminal, on which a command would ask for a password.
            bash = subprocess.Popen(
                ["bash", "-c", script], cwd=self.home, env=environ, stdin=subprocess.DEVNULL, stdout=file, stderr=file,
                start_new_session=True,
            )  # fmt: skip
        try:
            status = bash.wait(BLOCK_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            os.killpg(bash.pid, signal.SIGKILL)
            status = bash.wait()
        said = output.read_text(encoding="utf-8")
        assert status == 0, f"on {self.name}:\n{block}\n{said[-3000:]}"
        return said

    @property
    def settings(self) -> Path:
        return self.root / "etc/coord/coord.toml"

    @property
    def log(self) -> str:
        """The node's log since its last start."""
        return (self.root / "start.log").read_text(encoding="utf-8")

    def kill(self) -> None:
        """End the node, as a power cut does."""
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int((self.root / "pid").read_text()), signal.SIGKILL)
        (self.root / "pid").unlink(missing_ok=True)


def three_hosts(place: Path) -> list[Host]:
    ports = {"7379": str(free_port()), "7380": str(free_port())}
    return [Host(place, number, ports) for number in (1, 2, 3)]
