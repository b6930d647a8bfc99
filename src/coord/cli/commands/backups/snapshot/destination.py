"""Parses where `coord snapshot save` puts a backup, and how many backups it keeps there.

The systemd backup timer takes both values from an environment file, so the error messages point out mistakes that are
typical of such a file, such as a trailing comment.
"""

from __future__ import annotations

import re
from typing import Final

from coord.cli.commands.backups.snapshot.files import file_of
from coord.cli.flags import Parsed
from coord.cli.stdio import show_message
from coord.command_base.errors import CommandError, bad_arguments
from coord.copying.bucket.url import EXAMPLE, BucketUrl, is_url, parse_url

_COMMENT: Final = re.compile(r"(^|[\s/])#")
_OWN_LINE: Final = "in an environment file such as backup.env, a comment needs a line of its own"


def destination_of(line: Parsed) -> tuple[BucketUrl | None, int]:
    """Return the destination's bucket URL (None for a local file) and the value of `--keep` (0 if not given).

    Raises `CommandError` if either is invalid.
    """
    name = file_of(line)
    if not name.strip():
        raise bad_arguments(
            "the name of the backup's file or URL is empty",
            "if the systemd backup timer runs this command, set BACKUP_URL in backup.env",
        )
    has_comment = _COMMENT.search(name) is not None
    try:
        url = parse_url(name) if is_url(name) else None
        if "keep" in line.given and (url is None or not url.is_folder):
            raise bad_arguments(
                "--keep works only with an object storage URL that ends in a slash",
                f"for example: coord snapshot save {EXAMPLE} --keep=7",
            )
    except CommandError:
        if has_comment:
            raise bad_arguments(
                "the URL is not valid: it appears to contain a comment, which begins with '#'", _OWN_LINE
            ) from None
        raise
    if "keep" in line.given and line.number("keep") < 1:
        raise bad_arguments("--keep must be at least 1", "leave it out to keep all backups")
    if url is not None and has_comment:
        # Only warn: a '#' is valid in an object's path, and refusing it would break scheduled backups that work today.
        show_message(f"Warning: '#' and what follows it count as part of the URL: {_OWN_LINE}")
    return url, line.number("keep")
