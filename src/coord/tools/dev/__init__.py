"""The engine of `coord dev`: local nodes, with proxies between them that inject faults."""
