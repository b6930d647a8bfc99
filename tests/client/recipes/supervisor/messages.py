"""Makes a supervisor's messages comparable."""

import re


def without_ids(messages):
    return [re.sub(r"\b[0-9a-f]{16}\b", "ID", message) for message in messages]
