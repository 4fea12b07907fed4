"""The parts of producers and transactions."""
