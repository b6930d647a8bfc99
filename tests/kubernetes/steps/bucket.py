"""Backups in a bucket, by the manual."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.integration.object_storage import BUCKET, SECRET, object_storage, variables
from tests.kubernetes import manual, relay, release
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import attempt, sh, until

_LABEL = "app.kubernetes.io/name=coord-bucket"


def bucket() -> None:
    """The CronJob's backup and the CA make a new cluster. A Job that cannot save fails, and says why."""
    release.stop_program()
    written = release.written()
    secret = release.secret("shop", "coord-shop")
    with TemporaryDirectory() as directory, object_storage(Path(directory)) as port:
        _save(port, Path(directory))
        sh(f"{KUBECTL} create job failing --from=cronjob/coord-bucket")
        logs = f"{KUBECTL} logs -l job-name=failing"
        until(lambda: "does not answer" in attempt(logs)[1], "the Job without a relay says why it fails")
        until(lambda: sh(f"{KUBECTL} get job failing -o jsonpath={{.status.failed}}"), "its pod counts as failed")
        sh("kubectl delete namespace coord")
        start = f'coord() {{ {sys.executable} -m coord "$@"; }}\n'
        start += "".join(f"export {name}={value}\n" for name, value in variables(port).items())
        for block in manual.blocks("Restore in a new Kubernetes cluster"):
            manual.run(start + block.replace("YOUR-BUCKET", BUCKET))
    assert release.secret("shop", "coord-shop") == secret
    release.check_members()
    assert release.written() == written
    release.start_program()


def _save(port: int, directory: Path) -> None:
    """The storage listens only on loopback, so the Job's pod gets a relay on its own."""
    (block,) = manual.blocks("Save to a bucket")
    given = variables(port)
    for placeholder, value in (
        ("YOUR-BUCKET", BUCKET),
        ("YOUR-KEY", given["AWS_ACCESS_KEY_ID"]),
        ("YOUR-SECRET", SECRET),
        ("YOUR-REGION", f"us-east-1 --from-literal=AWS_ENDPOINT_URL={given['AWS_ENDPOINT_URL']}"),
    ):
        block = block.replace(placeholder, value)

    def address() -> str:
        if saving.done():
            saving.result()
        return sh(f"{KUBECTL} get pods -l {_LABEL} -o jsonpath={{.items[*].status.podIP}}")

    with ThreadPoolExecutor() as pool:
        saving = pool.submit(manual.run, block)
        in_pod = "nsenter", f"--net=/run/netns/{until(address, 'the Job has a pod')}"
        with subprocess.Popen(
            [*in_pod, sys.executable, "-I", relay.__file__, str(port), directory / "s3.socket"]
        ) as one:
            try:
                saving.result()
            finally:
                one.kill()
