"""Wrong lines of `coord user limit`, `clients close` and `lease revoke`.

tests/docs/operations/test_teams.py has right ones.
"""

import pytest

from bench.launcher import free_port
from coord.cli.main import main


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("user limit --leases=1", "requires the name of exactly one user"),
        ("user limit --clear", "requires the name of exactly one user"),
        ("user limit a b", "requires the name of exactly one user"),
        ("user limit a --leases=0", "'--leases none' removes the limit"),
        ("user limit a --leases=", "--leases must be a whole number from 1"),
        ("user limit a --watches=-1", "--watches must be a whole number from 1"),
        ("user limit a --requests=0.5", "--requests must be a whole number from 1"),
        ("user limit a --connections=1Ki", "--connections must be a whole number from 1"),
        ("user limit a --write-bytes=fast", "--write-bytes must be a size from 1 to 1Ti"),
        ("user limit a --leases=1 --write-bytes=2Ti", "--write-bytes must be a size from 1 to 1Ti"),
        ("clients close", "needs one client address, or a user name in --of-user"),
        ("clients close a b", "needs one client address, or a user name in --of-user"),
        ("clients close a --of-user=", "needs one client address, or a user name in --of-user"),
        ("clients --of-user=a", "works only with 'coord clients close'"),
        ("lease revoke --of-user=", "needs a user name, and cannot be combined with a lease id"),
        ("lease revoke 1f --of-user=a", "needs a user name, and cannot be combined with a lease id"),
    ],
)
def test_a_wrong_line_is_refused_before_any_request(line, why, capsys):
    assert main([*line.split(), "--profile=", f"--endpoints=127.0.0.1:{free_port()}"])
    assert why in capsys.readouterr().err
