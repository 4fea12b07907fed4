"""Reads records from an offset on."""
