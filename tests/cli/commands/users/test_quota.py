"""Wrong lines of `coord quota` and `user add --quota`. tests/docs/operations/test_teams.py has right ones."""

import pytest

from bench.launcher import free_port
from coord.cli.main import main


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("quota set", "quota set needs a prefix"),
        ("quota set a/", "a quota needs --bytes or --keys"),
        ("quota set a/ 100Mi", "too many arguments"),
        ("quota set a/ --bytes=0", '--bytes must be a size above 0, such as 100Mi, but is "0"'),
        ("quota set a/ --bytes=lots", "--bytes must be a size above 0"),
        ("quota set a/ --bytes=9000000Ti", "--bytes must be a size above 0"),
        ("quota set a/ --bytes=1 --keys=1.5", "--keys must be a number above 0"),
        ("quota set a/ --keys=-1", "--keys must be a number above 0"),
        ("user add a --quota=1Mi", "--quota needs --namespace, or exactly one --prefix"),
        ("user add a --quota=1Mi --prefix=a/,b/", "--quota needs --namespace, or exactly one --prefix"),
        ("user add a --quota= --prefix=a/", "--quota must be a size above 0"),
    ],
)
def test_a_wrong_line_is_refused_before_any_request(line, why, capsys):
    assert main([*line.split(), "--profile=", f"--endpoints=127.0.0.1:{free_port()}"])
    assert why in capsys.readouterr().err
