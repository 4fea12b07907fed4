"""A pipeline of three worker pools, which parse flights, enrich them with state, and load them into SQLite."""
