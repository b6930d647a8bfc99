"""`make soak`: all features at once on real processes, under the faults of `make torture`."""
