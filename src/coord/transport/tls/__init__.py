"""TLS for links: contexts from files, the encrypting socket, and what certificates and CRLs say."""
