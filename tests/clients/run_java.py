"""Java's client, jetcd."""

from __future__ import annotations

from tests.integration.processes import ProcessCluster

from .tools import build_directory, download, run_through_failovers


def build() -> str:
    """Build the programs, and return their class path."""
    place = build_directory("java")
    steps = ("compile", "dependency:build-classpath", "-Dmdep.outputFile=target/libraries")
    # Maven downloads while it builds.
    download("mvn", "--quiet", "--batch-mode", *steps, directory=place)
    libraries = (place / "target" / "libraries").read_text()
    return f"{place / 'target' / 'classes'}:{libraries}"


def check(cluster: ProcessCluster) -> None:
    run_through_failovers(cluster, "java", "-cp", build(), "Main")
