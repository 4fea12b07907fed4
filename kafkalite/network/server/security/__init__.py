"""TLS, authentication, authorization and quotas."""
