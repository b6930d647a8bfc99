"""S21: a fork without Python's hooks is noticed once, with or without the kernel's help."""

import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, mmap, os, sys

class Refusing(mmap.mmap):
    def madvise(self, advice):
        raise OSError

class Ignoring(mmap.mmap):
    def madvise(self, advice):
        pass

mmap.mmap = eval(sys.argv[1])
from coord.system import forks

asked, resets, getpid = [], [], os.getpid
os.getpid = lambda: asked.append(1) or getpid()
forks.after_fork(lambda: resets.append(1))
for _ in range(3):
    count = forks.count()
    asked.clear()
    print(count, forks.count(), len(resets), len(asked), flush=True)
    if child := ctypes.PyDLL(None).fork():
        os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.parametrize(
    ("memory", "system_calls"), [("mmap.mmap", int(sys.platform != "linux")), ("Refusing", 1), ("Ignoring", 1)]
)
def test_each_generation_counts_its_fork_once(memory, system_calls):
    command = [sys.executable, "-c", PROGRAM, memory]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.splitlines() == [f"{forks} {forks} {forks} {system_calls}" for forks in range(3)]
