"""Runs `coord` with so few entries kept for lagging members that a short absence needs a snapshot.

A node normally keeps 20 000. The recorded traffic needs minutes to write as many, and no other client may write,
because the validator must know every write.
"""

import sys

from coord import limits

KEPT_ENTRIES = 20

if __name__ == "__main__":
    # The node's options take their defaults from these limits when they are imported, so the import must come second.
    limits.CATCH_UP_ENTRIES = KEPT_ENTRIES
    limits.CATCH_UP_ENTRIES_MAX = KEPT_ENTRIES
    from coord.cli.main import main

    sys.exit(main())
