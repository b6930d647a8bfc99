"""Who may speak as which member: the checks of hellos, keys and certificates (S1, S2, S52). Pure."""
