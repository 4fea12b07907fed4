"""What it takes to be a guest in the application's Python process.

Modules:

    interrupts        tells the exception of a signal handler from a failure
    mutex             locks between threads that an interrupt cannot leave held
    generators        the `with` blocks that are open in generators
    log               the logger, and the limits on repeated lines

    interpreter       starts other Python processes
    subinterpreters   refuses a second interpreter in one process
    extras            the error for a missing optional dependency

    scalars           accepts NumPy's scalars as arguments
    habits            errors that answer habits from other libraries

    recent            a mapping that keeps objects while they are in use, and a little longer
    noop              functions without an effect

Terms:

    *helper*   A module of kafkalite that runs as a script in another process.
    *frozen*   Of a program: built into an executable, as by PyInstaller.

`interrupts` defines interrupt. This package borrows no terms.
"""
