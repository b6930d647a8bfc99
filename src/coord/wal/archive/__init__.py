"""The log archive, which keeps copies of applied entries for point-in-time restore.

A restore starts from a backup, and replays the archived entries that follow it. Read `file.py` first, for the file
format. `writer.py` appends to a member's files, and `reader.py` combines the files of all members into one gapless
sequence.
"""
