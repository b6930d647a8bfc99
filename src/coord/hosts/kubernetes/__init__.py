"""The code that the pods and Jobs of the Helm chart in `configs/chart` run.

Read `release.py` first, which describes one Helm release. `pod.py` runs a member in its pod, and `jobs.py` has the Jobs
that install and upgrade a release. `api.py` is a minimal client of the Kubernetes API.
"""
