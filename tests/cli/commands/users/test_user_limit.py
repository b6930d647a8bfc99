"""Wrong lines of `coord user limit`, `clients close` and `lease revoke`. tests/docs/test_teams.py has right ones."""

import pytest

from bench.launcher import free_port
from coord.cli.main import main


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("user limit --leases=1", "takes the name of one user"),
        ("user limit --clear", "takes the name of one user"),
        ("user limit a b", "takes the name of one user"),
        ("user limit a --leases=0", "'--leases none' removes the limit"),
        ("user limit a --leases=", "--leases takes a whole number from 1"),
        ("user limit a --watches=-1", "--watches takes a whole number from 1"),
        ("user limit a --requests=0.5", "--requests takes a whole number from 1"),
        ("user limit a --connections=1Ki", "--connections takes a whole number from 1"),
        ("user limit a --write-bytes=fast", "--write-bytes takes a size from 1 to 1Ti"),
        ("user limit a --leases=1 --write-bytes=2Ti", "--write-bytes takes a size from 1 to 1Ti"),
        ("clients close", "takes one address, or --of-user"),
        ("clients close a b", "takes one address, or --of-user"),
        ("clients close a --of-user=", "takes one address, or --of-user"),
        ("clients --of-user=a", "belongs to 'coord clients close'"),
        ("lease revoke --of-user=", "takes the name of a user, and no lease id"),
        ("lease revoke 1f --of-user=a", "takes the name of a user, and no lease id"),
    ],
)
def test_a_wrong_line_is_refused_before_any_request(line, why, capsys):
    assert main([*line.split(), "--profile=", f"--endpoints=127.0.0.1:{free_port()}"])
    assert why in capsys.readouterr().err
