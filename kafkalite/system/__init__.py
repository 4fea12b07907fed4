"""The operating system: clocks, files, memory maps, locks, wake-ups and background threads."""
