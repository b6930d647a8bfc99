"""The start of a member: it founds or joins a cluster, and passes the guards against a second one (S1, S49)."""
