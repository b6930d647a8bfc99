"""Real nodes under faults of processes, links and disks, and under changes of their members."""
