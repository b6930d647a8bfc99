"""The commands that show how a cluster is doing."""
