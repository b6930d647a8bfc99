"""The small files of a host, such as settings and keys: where they are, and how to read and write them safely.

Read `atomic_file.py` first, which writes such a file. `text_file.py` reads one, and `ownership.py` gives one to the
node's user. `host_files.py` has the paths of a host's keys and certificates, and `members_file.py` its list of members.
"""
