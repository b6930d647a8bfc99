"""One rule for each kind of incident. A rule reads `Logs` and yields findings."""
