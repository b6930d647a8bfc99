"""What the chart repeats of the rest of the project is current. `make kubernetes` renders and runs the chart."""

import json
from pathlib import Path

import yaml

import coord
from coord.config import OPTIONS
from coord.declared_users.declaration import _SETTINGS
from coord.hosts.kubernetes.pod import settings_of_pod
from coord.hosts.kubernetes.release import Release

CONFIGS = Path(__file__).parents[3] / "configs"
CHART = CONFIGS / "chart"
VALUES = json.loads((CHART / "values.schema.json").read_text())["properties"]


def test_it_has_the_version_of_coord() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == coord.__version__


def test_it_has_the_alerts() -> None:
    """Helm reads no file outside a chart. To mend this, copy the file."""
    assert (CHART / "alerts.yml").read_text() == (CONFIGS / "monitoring/alerts.yml").read_text()


def test_no_pod_has_a_volume_that_stops_a_drain() -> None:
    assert not [file.name for file in (CHART / "templates").iterdir() if "emptyDir" in file.read_text()]


def test_the_schema_has_each_value() -> None:
    assert VALUES.keys() - {"global"} == yaml.safe_load((CHART / "values.yaml").read_text()).keys()


def test_the_value_settings_cannot_undo_what_the_pod_sets() -> None:
    allowed = set(VALUES["settings"]["propertyNames"]["enum"])
    assert allowed <= {option.name for option in OPTIONS}
    assert allowed.isdisjoint({*settings_of_pod(Release("a", "b"), "a-0", 1, Path()), "insecure", "peer-tls"})


def test_a_team_takes_the_settings_of_apply() -> None:
    of_team = {name.lower() for name in VALUES["teams"]["additionalProperties"]["properties"]}
    of_apply = {name.replace("-", "") for name in _SETTINGS}
    assert of_team ^ of_apply == {"enabled", "secretnamespace", "passwordfile", "saveprofile"}
