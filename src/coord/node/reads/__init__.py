"""Serves linearizable and serializable reads, which `node/dispatch.py` creates from clients' requests.

Read `reader.py` first, which batches reads into ReadIndex rounds and then serves them. `long_reads.py` runs large reads
in slices, and `shares.py` throttles them for rate-limited users. `views.py` keeps a revision readable while a large
reply is sent. `readiness.py` decides whether this member is current enough to serve at all.
"""
