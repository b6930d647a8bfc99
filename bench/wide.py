"""Times every feature of coord on a small and a large input, beside etcd, Redis and ZooKeeper. Needs Linux.

    make bench-wide                                  all rows
    make bench-wide ARGS=--list                      the rows, their sizes and their peers
    make bench-wide ARGS="barrier discovery"         some rows
    make bench-wide ARGS=barrier=10,50               a row with other sizes
    make bench-wide ARGS="read --only 'fields|du'"   only the lines whose names match
    make bench-wide ARGS="--earlier HEAD~5"          also with that commit, and a table of before and after

The rows are in `survey/`. Each size of a row runs in a new process with new servers, once for each side.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from attrs import asdict

from commands import source_of
from harness import sides
from survey import tables
from survey.catalogue import ROWS
from survey.needs import missing
from survey.row import Row
from survey.sample import COORD, EARLIER, Sample
from survey.stage import Stage

RUN_TIMEOUT_S = 900.0
"""For one size of one row on one side."""
OWN_SETTINGS = ("COORD_", "ETCD", "AWS_")
"""Variables that would point commands at the caller's own cluster or bucket."""


def sizes_of(text: str) -> tuple[int, ...]:
    if not re.fullmatch(r"[1-9]\d*(,[1-9]\d*)?", text):
        raise argparse.ArgumentTypeError(f"give one or two sizes, such as 10,100, not {text!r}")
    return tuple(sorted({int(size) for size in text.split(",")}))


def chosen_row(text: str) -> tuple[Row, tuple[int, ...]]:
    name, has_sizes, sizes = text.partition("=")
    if name not in ROWS:
        raise argparse.ArgumentTypeError(f"there is no row {name!r}; choose from {', '.join(ROWS)}")
    return ROWS[name], sizes_of(sizes) if has_sizes else ()


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", type=chosen_row, metavar="ROW[=SIZES]")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--sizes", type=sizes_of, help="for each row that is given without sizes")
    parser.add_argument("--only", default="", metavar="REGEX", help="skip other lines, unless later ones need them")
    parser.add_argument("--earlier", metavar="COMMIT", help="also run this commit's nodes, client and commands")
    parser.add_argument("--no-peers", action="store_true")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all samples to this file")
    parser.add_argument("--run", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    try:
        re.compile(options.only)
    except re.error as error:
        parser.error(f"--only takes a regular expression: {error}")
    if options.earlier:
        try:
            sides.output("git", "rev-parse", "--verify", f"{options.earlier}^{{commit}}")
        except OSError, subprocess.CalledProcessError:
            parser.error(f"--earlier takes a commit of this repository, not {options.earlier}")
    return options


def run_here(row: Row, size: int, side: str, directory: Path, only: str) -> None:
    """Measure one size of a row in this process, which `run_apart` has started."""
    with Stage(row.name, size, side, directory, only) as stage:
        row.run(side, stage, size)


def run_apart(row: Row, size: int, side: str, source: Path, only: str) -> tuple[list[Sample], list[str], bool]:
    """Measure one size with the coord in `source`. Return the samples, the notes, and whether all went well."""
    environ = {name: value for name, value in os.environ.items() if not name.startswith(OWN_SETTINGS)}
    environ |= {"PYTHONPATH": str(source), "no_proxy": "*", "NO_PROXY": "*"}
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
        command = [sys.executable, __file__, f"{row.name}={size}", f"--only={only}", "--run", side, directory]
        # With a process group of its own, a run that hangs or is interrupted leaves no server behind.
        with subprocess.Popen(command, env=environ, stdin=subprocess.DEVNULL, process_group=0) as process:
            try:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(RUN_TIMEOUT_S)
                status = process.returncode
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        samples, notes = Stage.results_in(Path(directory))
    if status != 0:
        why = f"took more than {RUN_TIMEOUT_S:g} s" if status is None else "failed, as the output above says"
        notes.append(f"FAILED: {row.name} with n = {size} on {side} {why}")
    return samples, notes, status == 0


def survey(options: argparse.Namespace, directory: Path) -> tuple[list[Sample], list[str], bool]:
    """Run the chosen rows. The sides take turns, so that a change of the machine's speed affects all of them."""
    sources = {EARLIER: source_of(options.earlier, directory / EARLIER)} if options.earlier else {}
    sources[COORD] = source_of("", directory / COORD)
    samples: list[Sample] = []
    notes = ["No peer ran, because of --no-peers"] if options.no_peers else []
    is_well = True
    for row, sizes in options.rows or [(row, ()) for row in ROWS.values()]:
        if lacks := missing(*row.needs):
            notes.append(f"{row.name} did not run. It needs: {lacks}")
            continue
        peers = {} if options.no_peers else {peer: missing(peer) for peer in row.peers}
        notes += [f"{row.name} lacks its peer {peer}, which needs: {lacks}" for peer, lacks in peers.items() if lacks]
        every = sources | {peer: sources[COORD] for peer, lacks in peers.items() if not lacks}
        for size in sizes or options.sizes or row.sizes:
            for side, source in every.items():
                new_samples, new_notes, went_well = run_apart(row, size, side, source, options.only)
                samples += new_samples
                notes += new_notes
                is_well &= went_well
    return samples, list(dict.fromkeys(notes)), is_well


def main() -> int:
    options = parse_arguments()
    if options.run:
        ((row, (size,)),) = options.rows
        run_here(row, size, options.run[0], Path(options.run[1]), options.only)
        return 0
    if options.list:
        for row in ROWS.values():
            peers = ", ".join(row.peers) or "none"
            print(f"{row.name}={row.sizes[0]},{row.sizes[1]} (peers: {peers})\n    {row.about}")
        return 0
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory:
        machine = sides.machine(Path(directory))
        samples, notes, is_well = survey(options, Path(directory))
    print(tables.of_today(samples))
    if options.earlier:
        print(f"\nBefore ({options.earlier}) and after, with the large input:\n\n{tables.before_and_after(samples)}")
    print(f"\ncoord {sides.described()}; {machine}", *notes, sep="\n")
    if options.json:
        report = {"machine": machine, "notes": notes, "samples": [asdict(sample) for sample in samples]}
        options.json.write_text(json.dumps(report, indent=1))
    return 0 if is_well else 1


if __name__ == "__main__":
    sys.exit(main())
