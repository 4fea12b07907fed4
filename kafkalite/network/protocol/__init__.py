"""Kafka's network protocol as data: the messages of each API, their headers, and the error codes.

Modules:

    api              a request and its response as bytes
    request_header   the header that says how to decode a request
    error_codes      Kafka's error codes
    acl_codes        its numbers for the parts of an ACL

    apis/            the messages, one module per API
    structs          the structs that several APIs share
    leader           the leader's location in a response

    extension        what the extension APIs have in common
    signatures       the arguments and results of the Admin API

From `network` this package borrows extension API, receipt and leader, and from `formats`, flexible and native batch.
"""
