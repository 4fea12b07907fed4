"""The values that the API, the backends and the engine exchange, and the rules for them. Nothing here opens a store."""
