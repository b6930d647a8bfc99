"""TLS certificates: `issue.py` makes them, `files.py` keeps them in a directory, `describe.py` checks them.

Only this package uses `cryptography`. It takes 0.1 s to load, so a command imports from
here only when it runs. If it is missing, this import ends the command and says what to do.
"""

import sys
from typing import Final

from coord.tools.errors import CommandError

_OLDEST: Final = 42
"""The major release that coord asks for: systems often bring an older one of their own."""

try:
    import cryptography

    _release = int(cryptography.__version__.partition(".")[0])
except ImportError:
    _release = 0
if _release < _OLDEST:
    raise CommandError(
        f"certificates need the package cryptography from release {_OLDEST} on",
        hint=f"install it with: {sys.executable} -m pip install 'cryptography>={_OLDEST}'",
    )
