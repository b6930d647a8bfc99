"""The model of `--auto-rejoin`: three hosts found a cluster, and lose their disks."""
