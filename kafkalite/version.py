"""The release of kafkalite."""

__version__ = "0.2.0"
