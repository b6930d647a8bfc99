"""Reads of many keys at one revision: ranges, counts, lists and sums."""
