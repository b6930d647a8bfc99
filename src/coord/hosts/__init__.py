"""Sets up and changes the machine or the pod on which a member runs.

Read `setup/` first, which has `coord init`, `join`, `leave` and the like. `kubernetes/` does the same work for the Helm
chart, and `certs/` makes the certificates that both need. `recovery_check.py` and `earlier_revisions.py` guard a
recovery or a restore. `cert_subjects.py` and `member_names.py` read what a user names, and `profile_edits.py` changes a
profile's file.

This code does not parse flags or print: it reports progress to a callback, and raises `CommandError` on failure.
"""
