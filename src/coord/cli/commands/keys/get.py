"""`coord get`: prints a key or a range. `coord txn` reuses `parse_get` for its get operations."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from attrs import frozen

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, etcdctl_int_value, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.client.pages import Cursor, is_in_key_order, pages
from coord.client.requests import RangeOptions
from coord.client.responses import RangeResponse
from coord.command_base.errors import EXIT_FEATURE, CommandError, bad_arguments, describe_error
from coord.errors import ApiError, ClientError
from coord.types import SortOrder, SortTarget, prefix_end

if TYPE_CHECKING:
    from coord.client.sync.client import BlockingClient

PREFIX_OR_FROM: Final = "`--prefix` and `--from-key` cannot be set at the same time, choose one"
_ONE_KEY: Final = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"
_TO_THE_END: Final = b"\0"
"""As in etcd, a zero byte as a range's end means "up to the last key", and as its start "from the first key"."""

GET_FLAGS: Final = (
    Flag("prefix", "Get all keys that begin with <key>; an empty <key> means every key."),
    Flag("from-key", "Get all keys from <key> on, in byte order."),
    Flag("limit", "Largest number of keys to get; 0 is no limit.", 0, etcdctl_int_value, "N"),
    Flag("rev", "Get the keys as they were at this revision; 0 is now.", 0, etcdctl_int_value, "REVISION"),
    Flag(
        "sort-by",
        "Sort by CREATE, KEY, MODIFY, VALUE or VERSION.",
        "",
        text_value,
        "FIELD",
        means=("CREATE", "KEY", "MODIFY", "VALUE", "VERSION"),
    ),
    Flag("order", "Sort ASCEND (the default) or DESCEND.", "", text_value, "ORDER", means=("ASCEND", "DESCEND")),
    Flag("keys-only", "Get only the keys."),
    Flag("count-only", "Get only the number of keys."),
    Flag("print-value-only", "Print only values (with --write-out simple)."),
    Flag(
        "consistency",
        "l: linearizable, the newest committed data. s: serializable, the data of the node that answers, "
        "which may be older.",
        "l",
        text_value,
        "l|s",
    ),
)
_SORT_TARGETS: Final = {
    "": SortTarget.KEY,
    "CREATE": SortTarget.CREATE,
    "KEY": SortTarget.KEY,
    "MODIFY": SortTarget.MOD,
    "VALUE": SortTarget.VALUE,
    "VERSION": SortTarget.VERSION,
}
_SORT_ORDERS: Final = {"": SortOrder.NONE, "ASCEND": SortOrder.ASCEND, "DESCEND": SortOrder.DESCEND}


@frozen
class GetArguments:
    """The parsed arguments of a `get`."""

    key: bytes
    options: RangeOptions


def parse_get(line: Parsed) -> GetArguments:
    """Parse the arguments and flags of a `get`. Raises `CommandError` if they are wrong."""
    if not line.words:
        raise bad_arguments(
            "get command needs one argument as key and an optional argument as range_end",
            "to get every key: coord get '' --prefix",
        )
    refuse_extra_arguments(
        line, 2, "put quotes around a key that contains spaces, and run a separate command for each key"
    )
    if line.on("prefix") and line.on("from-key"):
        raise bad_arguments(PREFIX_OR_FROM)
    consistency = line.text("consistency")
    if consistency not in ("l", "s"):
        raise CommandError(f'unknown consistency flag "{consistency}"', status=EXIT_FEATURE, hint="use l or s")
    key, range_end = key_range(line)
    order = line.text("order")
    target = line.text("sort-by")
    if order.upper() not in _SORT_ORDERS:
        raise CommandError(f"bad sort order {order}", status=EXIT_FEATURE, hint="use ASCEND or DESCEND")
    if target.upper() not in _SORT_TARGETS:
        raise CommandError(
            f"bad sort target {target}",
            status=EXIT_FEATURE,
            hint="use CREATE, KEY, MODIFY, VALUE or VERSION",
        )
    options: RangeOptions = {
        "limit": line.number("limit"),
        "revision": max(line.number("rev"), 0),
        "sort_order": _SORT_ORDERS[order.upper()],
        "sort_target": _SORT_TARGETS[target.upper()],
        "serializable": consistency == "s",
        "keys_only": line.on("keys-only"),
        "count_only": line.on("count-only"),
    }
    if range_end is not None:
        options["range_end"] = range_end
    return GetArguments(key, options)


def key_range(line: Parsed) -> tuple[bytes, bytes | None]:
    """Return the key and the range end that the arguments, `--prefix` and `--from-key` name."""
    words = [os.fsencode(word) for word in line.words]
    key = words[0]
    range_end = words[1] if len(words) > 1 else None
    is_open = line.on("prefix") or line.on("from-key")
    if is_open and range_end is not None:
        raise bad_arguments(_ONE_KEY)
    if not is_open:
        return key, range_end
    if line.on("from-key") or not key:
        return key or _TO_THE_END, _TO_THE_END
    return key, prefix_end(key)


def pages_of(client: BlockingClient, key: bytes, options: RangeOptions) -> Iterator[RangeResponse]:
    """Read a range page by page, like the client's `range_pages`, but ask for smaller pages after a timeout."""
    cursor = Cursor.of(key, options)
    cursor.shrinks_on_timeout = True
    return pages(cursor, lambda first, some: client._page(first, some, None))


def print_keys(
    line: Parsed, settings: Settings, through: Callable[[Iterator[RangeResponse]], Iterator[RangeResponse]] = iter
) -> None:
    """Print the keys that `line` selects. The pages of a range pass `through` a function, which may count them."""
    arguments = parse_get(line)
    value_only = line.on("print-value-only")
    if value_only and settings.format != "simple":
        raise bad_arguments("print-value-only is only for `--write-out=simple`")
    printer = settings.printer("get", value_only=value_only)
    with settings.client() as client:
        if (
            "range_end" not in arguments.options
            or arguments.options["count_only"]
            or not is_in_key_order(arguments.options)
        ):
            response = client.range_response(arguments.key, **arguments.options)
            is_plain_count = arguments.options["count_only"] and settings.format == "simple"
            show(b"%d\n" % response.count if is_plain_count else printer.get(response))
            return
        is_begun = False
        try:
            for part in printer.get_pages(through(pages_of(client, arguments.key, arguments.options))):
                show(part)
                is_begun = True
        except (ApiError, ClientError) as error:
            if not is_begun:
                raise
            text, hint = describe_error(error)
            raise CommandError(f"the output is incomplete: {text}", hint=hint or "run the command again") from error


get = Command(
    "get",
    print_keys,
    usage="<key> [range_end] [flags]",
    text="""
    Get a key, or all keys from <key> up to but not including [range_end], in byte order.

    Prints the key and the value, each on its own line. If there is no such key it prints nothing, and the exit status
    is still 0. On a terminal, control characters are escaped. A pipe or a file gets the exact bytes.
    """,
    examples="""
    coord get cfg/color
    coord get cfg/color --print-value-only
    coord get cfg/ --prefix                  # every key that begins with cfg/
    coord get '' --prefix --keys-only        # every key there is
    coord get a c                            # from a up to but without c
    coord get cfg/color --rev=5              # as it was at revision 5
    coord get jobs/ --prefix --sort-by=CREATE --limit=1
    coord get cfg/ --prefix -w jsonl         # an object a line
    """,
    flags=GET_FLAGS,
)
