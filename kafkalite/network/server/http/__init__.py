"""The HTTP ports: health checks, metrics, and the server on which the schema registry runs."""
