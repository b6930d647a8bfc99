"""Simulated clusters whose disks are slow, stall, are lost or are rolled back."""
