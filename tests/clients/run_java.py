"""Java's client, jetcd."""

from __future__ import annotations

from tests.integration.processes import ProcessCluster

from .tools import BUILD_TIMEOUT_S, build_directory, run, run_through_failovers


def check(cluster: ProcessCluster) -> None:
    place = build_directory("java")
    steps = ("compile", "dependency:build-classpath", "-Dmdep.outputFile=target/libraries")
    run("mvn", "--quiet", "--batch-mode", *steps, timeout_s=BUILD_TIMEOUT_S, directory=place)
    libraries = (place / "target" / "libraries").read_text()
    run_through_failovers(cluster, "java", "-cp", f"{place / 'target' / 'classes'}:{libraries}", "Main")
