"""The system calls of each platform. `system.platform` defines their protocol, and chooses one.

Modules:

    posix    what Linux and macOS share
    linux    Linux
    darwin   macOS
    windows  Windows

The terms are those of each operating system.
"""
