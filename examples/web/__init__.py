"""A shop with FastAPI: an event store, jobs, delayed jobs and server-sent events, all in one kafkalite store."""
