"""The client port: who gets in, coord's protocol, and the pages over HTTP."""
