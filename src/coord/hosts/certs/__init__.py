"""Creates, stores and checks TLS certificates.

Read `issue.py` first, which creates certificates in memory. `files.py` keeps them in a directory, `describe.py` and
`verify.py` check them, and `cluster_ca.py` handles the CA that `coord init` creates.

Only this package uses `cryptography`. That takes 0.1 s to load, so commands import this package only when they run. If
`cryptography` is missing or too old, the import raises a `CommandError` that says how to install it.
"""

import sys
from typing import Final

from coord.command_base.errors import CommandError
from coord.text.shell import for_shell

_OLDEST: Final = 42
"""The oldest supported major version of `cryptography`. Operating systems often ship an older one."""

try:
    import cryptography

    _release = int(cryptography.__version__.partition(".")[0])
except ImportError:
    _release = 0
if _release < _OLDEST:
    raise CommandError(
        f"working with certificates needs the Python package cryptography, version {_OLDEST} or later; "
        f"install it with: {for_shell(sys.executable, '-m', 'pip', 'install', f'cryptography>={_OLDEST}')}"
    )
