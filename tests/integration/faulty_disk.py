"""Runs the command `python -m coord …` that follows a directory. Files there make its disk `slow` or `full`."""

from __future__ import annotations

import errno
import os
import sys
import time
from pathlib import Path
from typing import Any

from coord.cli.main import main

if __name__ == "__main__":
    directory, write = Path(sys.argv[1]), os.pwritev

    def faulty_write(*arguments: Any) -> int:
        if (directory / "full").exists():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if (directory / "slow").exists():
            time.sleep(1.2)
        return write(*arguments)

    os.pwritev = faulty_write  # type: ignore[assignment]
    sys.exit(main(sys.argv[5:]))
