"""Data, members and programs of earlier releases, beside today's."""
