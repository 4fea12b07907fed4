"""A replicated store: hosts that hold the same journal, of which one leads."""
