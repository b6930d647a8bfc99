"""Storage: the log writer, the flusher, the archiver, compaction, the quota, and hash checks."""
