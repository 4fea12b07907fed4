"""The command line.

Modules:

    app             the root command, the table of commands, and exit statuses
    commands/       one module for each command
    sql_shell/      the parts of `kafkalite sql`

    command         finds the store among the arguments
    options         shared options, and opening the store
    backup_options  the options of a continuous backup
    position        parses where a read starts or ends
    configuration   options from a file and from the environment
    service         what the long-running commands share

    output          prints tables, JSON and messages
    styled          does that with rich, on a terminal
    progress_bar    shows the progress of a long call
    record_format   the format strings of `consume` and `produce`
    decoding        converts between keys or values and their text
    input_files     opens, unpacks and decodes a file
    input_lines     splits a file into lines

    table_files     reads CSV and Parquet files
    table_options   the options that describe such a file
    table_checks    checks that a topic accepts its rows
    csv_layout      finds a CSV file's separator and header
    csv_blocks      splits it into rows and cells
    csv_columns     settles the types of its columns

    counts          counts the records of topics
    disk_report     shows disk usage
    journal_walk    reads the journal without the index

Journal, segment, region, frame, chain and era are terms of `storage`. Log is from `backend`, and dead letter from
`formats`.
"""

from kafkalite.cli.app import cli

__all__ = ["cli"]
