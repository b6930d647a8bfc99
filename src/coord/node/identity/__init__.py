"""Decides whether a peer really is the member that it says it is (S1, S2, S52). The modules do no I/O.

Read `hello_check.py` first: it checks the hello that opens each peer link, and detects wiped, rolled-back and cloned
data directories. `keyring.py` checks the peer's registered host key, and `certificates.py` checks the names in its TLS
certificate.
"""
