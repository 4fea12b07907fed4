"""The parts of `kafkalite sql`: the session that runs statements, the interactive shell, and the output.

Modules:

    session        executes statements
    text           splits SQL text into tokens and statements
    result_output  prints results
    shell          the interactive shell
    completion     its completion and highlighting

Streaming query and retract are terms of `sql`.
"""
