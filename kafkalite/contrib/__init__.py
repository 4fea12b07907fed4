"""Integrations with other packages, on the public API. Each module needs the extra of its name."""
