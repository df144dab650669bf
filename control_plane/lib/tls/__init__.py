"""X.509 certificates, and the TLS features that the `ssl` module lacks."""
