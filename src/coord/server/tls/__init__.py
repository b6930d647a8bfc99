"""A node's TLS certificates: loading, reloading, expiry warnings, and the self-signed certificate.

Start with `settings.py`, which builds the TLS contexts from the configuration. `monitor.py` then watches the files
while the node runs. `self_signed.py` has the certificate that a node issues for itself, and `ca_files.py` stores the CA
during a rotation. `client_certificates.py` and `weak_settings.py` only produce warnings.
"""
