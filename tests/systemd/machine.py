"""A virtual machine under software emulation, without a network device, and the hosts in it."""

from __future__ import annotations

import select
import shlex
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from attrs import evolve, frozen

from .image import BUILD, DEBIAN, DISKS

_SILENT_S_MAX = 1800
"""guest.sh limits each script by its own clock. This is for a machine that has died."""


def qemu_command(root: Path, console: Path, *disks: Path) -> list[str]:
    """Return a command that boots the kernel in `root`, and runs /guest.sh from the first disk."""
    command = [
        *shlex.split("qemu-system-x86_64 -accel tcg -cpu Westmere -m 3072 -nodefaults -display none -no-reboot"),
        # The machine's clock counts its instructions. So its programs keep their real timeouts on any host.
        *("-icount", "shift=0", "-serial", f"file:{console}"),
        # This kernel reads NVMe without an initrd. With fixed addresses, qemu translates a program only once.
        *("-kernel", f"{root}/vmlinuz", "-device", "nvme,serial=disks", "-append"),
        "root=/dev/nvme0n1 rootwait init=/guest.sh console=ttyS0 quiet panic=-1 norandmaps mitigations=off",
    ]
    for disk in disks:
        command += "-drive", f"file={disk},id={disk.stem},if=none,format=raw,cache=unsafe"
        command += "-device", f"nvme-ns,drive={disk.stem}"
    return command


@frozen
class Machine:
    scripts: IO[bytes]
    answers: IO[bytes]

    def run(self, script: str) -> str:
        """Run a script with the functions of guest.sh, and return its output. It must succeed."""
        self.scripts.write(b64encode(script.encode()) + b"\n")
        self.scripts.flush()
        status, output = self.answer()
        assert status == 0, f"status {status} of:\n{script}\n{output}"
        return output

    def answer(self) -> tuple[int, str]:
        line = self.answers.readline() if select.select([self.answers], [], [], _SILENT_S_MAX)[0] else b""
        if not line:
            raise EOFError(f"the machine does not answer: see {BUILD}/console.log")
        status, output = line.split(b" ")
        return int(status), b64decode(output).decode(errors="replace").strip()


@contextmanager
def booted() -> Iterator[Machine]:
    command = *qemu_command(DEBIAN, BUILD / "console.log", *DISKS), "-nic", "none", "-serial", "stdio"
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        try:
            machine = Machine(qemu.stdin, qemu.stdout)
            machine.answer()
            yield machine
        finally:
            qemu.kill()


@frozen
class Host:
    machine: Machine
    number: int
    moves: int = 0

    @property
    def address(self) -> str:
        return f"10.0.0.{self.number + 100 * self.moves}"

    @property
    def home(self) -> str:
        """Where the machine sees this host's /root."""
        return f"/hosts/h{self.number}/root/root"

    def moved(self) -> Host:
        """Take the address away, and return the host with a new one."""
        new = evolve(self, moves=self.moves + 1)
        ip = f"ip -n h{self.number} address"
        self.machine.run(f"{ip} del {self.address}/24 dev eth0; {ip} add {new.address}/24 dev eth0")
        return new

    def create(self) -> None:
        self.machine.run(f"create {self.number}")
        self.boot()
        self.until("systemctl is-active multi-user.target")

    def boot(self) -> None:
        self.machine.run(f"boot {self.number}")

    def shut_down(self) -> None:
        self.machine.run(f"halt {self.number} RTMIN+4")

    def kill(self) -> None:
        self.machine.run(f"halt {self.number} KILL")

    def run(self, script: str) -> str:
        """Run a script as root, in /root."""
        return self.machine.run(f"enter {self.number} bash -ec {shlex.quote(f'cd; {script}')}")

    def until(self, condition: str) -> str:
        """Repeat a command until it succeeds, and return its last output."""
        return self.run(f"trap 'cat last' EXIT; until ({condition}) &> last; do ((SECONDS < 90)); sleep 1; done")

    def unit(self, name: str) -> str:
        """Return a property of coord's unit."""
        return self.run(f"systemctl show coord --value -p {name}")

    def logs(self, priority: str, pattern: str) -> str:
        """Wait for lines of this boot with exactly this priority, and return them."""
        return self.until(f"journalctl -b -u coord -o cat -p {priority}..{priority} | grep {shlex.quote(pattern)}")
