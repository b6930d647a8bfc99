"""Work on data directories while no node runs: restore, point-in-time replay, and recovery from quorum loss."""
