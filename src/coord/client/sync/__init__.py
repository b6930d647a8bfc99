"""The blocking client. A thread of its own runs the same core and driver as the async client."""
