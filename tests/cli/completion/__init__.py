"""Tests of Tab completion."""
