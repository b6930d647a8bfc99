"""How much of its CPU time a node uses, with and without a quota."""

from __future__ import annotations

from pathlib import Path

import pytest

from coord.server.monitoring.cpu_usage import CpuUsage, quotas

V1 = "4:cpuset:/other\n3:cpu,cpuacct:/docker/a:b\n0::/\n"


def v1_files(group: str, quota_us: int) -> dict[str, str]:
    return {f"cpu/{group}/cpu.cfs_quota_us": f"{quota_us}\n", f"cpu/{group}/cpu.cfs_period_us": "50000\n"}


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        pytest.param("0::/\n", {"cpu.max": "50000 100000\n"}, [0.5], id="a container"),
        pytest.param("0::/a/b\n", {"a/b/cpu.max": "max 100000\n", "a/cpu.max": "20000 10000\n"}, [2], id="a slice"),
        pytest.param("0::/a\n", {"b/cpu.max": "20000 100000\n"}, [], id="a neighbour"),
        pytest.param(V1, v1_files("docker/a:b", 5_000) | v1_files(".", -1) | v1_files("other", 1), [0.1], id="v1"),
        pytest.param(V1, v1_files(".", 25_000), [0.5], id="a container in v1"),
        pytest.param("odd\n\n0::/a\fb\n", {"a\fb/cpu.max": "1 2\n"}, [0.5], id="odd lines and names"),
        pytest.param("0::/\n", {"cpu.max": "50000 0\n"}, [], id="no period"),
    ],
)
def test_quotas_are_those_of_the_own_cgroup_and_above(
    tmp_path: Path, groups: str, files: dict[str, str], expected: list[float]
) -> None:
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{one}": files[one] for one in files}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert list(quotas(tmp_path)) == expected


def test_a_system_without_cgroups_has_no_quota(tmp_path: Path) -> None:
    assert not list(quotas(tmp_path))


@pytest.mark.parametrize(("limits", "factor"), [([], 1), ([4.0], 1), ([0.5, 0.25], 4)])
def test_the_share_is_of_one_cpu_or_of_the_least_quota_over_a_second_or_more(limits: list[float], factor: int) -> None:
    times = [10.0, 10.5, 11.0, 11.5, 13.0]
    cpu_times = [3.0, 3.2, 3.25, 3.25, 3.5]
    share = CpuUsage(iter(times).__next__, iter(cpu_times).__next__, lambda: iter(limits))
    assert [share.measure() / factor for _ in times] == [0, 0, 0.25, 0.25, 0.125]
