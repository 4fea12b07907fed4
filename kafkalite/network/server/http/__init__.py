"""The HTTP ports: health checks, metrics, and the server on which the schema registry runs.

Modules:

    http_server       access control, and limits for peers
    gate              the users and ACLs that a port applies

    metrics_server    the port of `kafkalite metrics`
    monitoring_port   a broker's port for health probes and metrics
    server_watch      reports a server's state to that port
    broker_metrics    a broker's Prometheus metrics

From `network.server` this package borrows health probe, and from `storage`, catalog version.
"""
