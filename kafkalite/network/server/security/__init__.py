"""TLS, authentication, authorization and quotas.

Modules:

    tls              the server's certificate and key
    authentication   SASL
    authorizer       applies the ACLs
    permissions      Kafka's numbers and error codes for permissions
    throttle         applies the quotas

From `storage` this package borrows catalog and catalog version.
"""
