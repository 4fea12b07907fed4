"""Diverts kafkalite's helper processes before the application starts."""

from kafkalite.runtime.interpreter import start_frozen

if __name__ == "__main__":
    start_frozen()
