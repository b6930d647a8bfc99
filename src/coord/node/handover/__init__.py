"""A leader hands over to a member with a faster disk, or with a nearer quorum (S48)."""
