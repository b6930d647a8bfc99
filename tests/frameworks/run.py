"""`make frameworks`: runs the code of docs/frameworks.md with the real frameworks, while nodes die."""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from scripts.needs import find
from tests.frameworks import steps
from tests.frameworks.site import Site

STEPS = {step.__name__: step for step in steps.ALL}


def main() -> None:
    parser = argparse.ArgumentParser(prog="make frameworks")
    parser.add_argument("steps", nargs="*", metavar="step", help=f"one of {', '.join(STEPS)}; all without it")
    names = parser.parse_args().steps or list(STEPS)
    if unknown := set(names) - STEPS.keys():
        parser.error(f"no such step: {', '.join(sorted(unknown))}; there are {', '.join(STEPS)}")
    if not (find("postgres") and find("redis-server")):
        sys.exit("needs PostgreSQL and Redis: apt-get install postgresql redis-server")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the processes end too
    directory = Path(tempfile.mkdtemp(prefix="coord-frameworks-"))
    directory.chmod(0o711)  # for the database's user
    try:
        with Site(directory) as site:
            site.start()
            for name in names:
                print(f"== {name}: {STEPS[name].__doc__}", flush=True)
                began_at = time.monotonic()
                STEPS[name](site)
                site.clear()
                print(f"   passed in {time.monotonic() - began_at:.0f} s", flush=True)
    except BaseException as error:
        error.add_note(f"The logs are in {directory}")
        raise
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
