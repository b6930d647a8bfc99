"""Programs that use the client and its recipes while real nodes fail."""
