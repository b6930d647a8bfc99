"""Stores and reads backups in object storage: S3, Google Cloud Storage and Azure.

Read `storage.py` first. It makes the requests, and is the only module that needs the optional `bucket` extra. `url.py`
parses URLs, `names.py` names and selects backups, and `answers.py` and `failures.py` turn the storage library's errors
into short messages.
"""
