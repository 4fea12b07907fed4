"""Consumer groups: the state machine, its records in the index, and local members."""
