"""The blocking API. It validates arguments, and delegates to a backend."""
