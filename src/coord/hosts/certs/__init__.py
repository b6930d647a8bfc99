"""Creates, stores and checks TLS certificates.

Read `issue.py` first, which creates certificates in memory. `files.py` keeps them in a directory, `describe.py` and
`verify.py` check them, and `cluster_ca.py` handles the CA that `coord init` creates.

Only this package uses `cryptography`. That takes 0.1 s to load, so commands import this package only when they run.
"""
