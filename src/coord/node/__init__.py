"""One node and its parts."""

from coord.helpers.windows import refuse_windows

# Here, because a simulated node would otherwise fail at an import.
refuse_windows()
