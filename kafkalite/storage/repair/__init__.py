"""Checking a store, and rebuilding a closed one from its journal: `repair` and `vacuum`."""
