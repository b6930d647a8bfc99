"""The storage engine on LMDB."""
