"""What a served store keeps about its clients: users, ACLs and quotas.

Modules:

    users   SCRAM credentials
    acls    access control lists
    quotas  limits on bytes per second

Catalog, catalog version and fact are terms of `storage`.
"""
