"""The release of kafkalite."""

__version__ = "0.3.0"
