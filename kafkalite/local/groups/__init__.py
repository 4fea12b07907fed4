"""Consumer groups: the state machine, a member of it, and workers."""
