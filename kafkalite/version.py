"""The release of kafkalite."""

__version__ = "0.1.0"
