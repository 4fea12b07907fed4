"""The parts of `kafkalite sql`: the session that runs statements, the interactive shell, and the output."""
