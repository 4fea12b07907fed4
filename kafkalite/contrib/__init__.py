"""Integrations with other packages, on the public API. Each integration needs the extra of its name."""
