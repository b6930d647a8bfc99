"""Real nodes in the place of etcd: its programs, its flags and its runbooks."""
