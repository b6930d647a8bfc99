"""A prefix without a separator passes only if it gives its user nothing new."""

import pytest

from coord.declared_users.bare_prefixes import bare_prefix_warnings, new_bare_prefixes
from coord.declared_users.declaration import User
from coord.declared_users.state import State, StoredUser
from coord.types import PermissionType

READ, BOTH = PermissionType.READ, PermissionType.READWRITE
SHOP = (b"shop", b"shoq")


@pytest.mark.parametrize(
    ("holder", "held", "wanted", "refused"),
    [
        ("a", {SHOP: BOTH}, BOTH, []),
        ("a", {SHOP: BOTH}, READ, []),
        ("a", {SHOP: READ}, READ, []),
        ("a", {SHOP: READ}, BOTH, ["prefix"]),
        ("a", {(b"shop", b""): READ}, READ, ["read-prefix"]),
        ("other", {SHOP: BOTH}, BOTH, ["prefix"]),
    ],
)
def test_only_a_permission_that_the_user_has_counts(holder, held, wanted, refused):
    state = State({holder: StoredUser(frozenset({"a"}))}, {"a": held})
    user = User("a", grants={"shop": wanted, "new/": BOTH, "new-": READ})
    assert [setting for setting, _ in new_bare_prefixes(user, state)] == refused
    assert len(bare_prefix_warnings([user])) == 1
