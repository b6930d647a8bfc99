"""The peer port, and the files by which a node finds and believes other members."""
