"""Integrations with other packages, on the public API. Each integration needs the extra of its name.

Modules:

    django/        a backend for `django.tasks`
    eventsourcing  a persistence module for `eventsourcing`

    dlt            a source and a destination for `dlt`
    dlt_exports    keeps two exports from changing a destination at once

    opentelemetry  traces
    sentry         error reports
    quoted_data    recognizes, for both, the errors that may quote a record

Terms:

    *load*  The rows that dlt has extracted at one time, as files in its local folder.

Attempt is a term of `workers`. Each integration also uses the words of its package, such as the spans of OpenTelemetry.
"""
