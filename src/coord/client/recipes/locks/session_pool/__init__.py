"""The sessions that a client keeps for its own `lock`, `read_lock`, `write_lock` and `semaphore`."""
