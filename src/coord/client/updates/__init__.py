"""What `update` and `increment` need so that many callers can change one key: turns, shared writes and fairness."""
