"""Service discovery: a live view of the instances of a service."""
