"""Tests of the checkers and judges themselves: they accept what is right, and find what is wrong."""
