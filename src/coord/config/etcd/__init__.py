"""Reads etcd's own settings for `coord etcd`, and translates them into those of `coord serve`.

Start with `load_etcd` in `translate.py`. `sources.py` and `yaml_file.py` read flags, variables and the YAML file as
etcd does. `flags.py` lists which of etcd's flags are translated, ignored or refused. `data_directory.py` detects data
that etcd has left in the data directory.
"""
