"""The protocol between members. `peer.cddl` is its schema."""
