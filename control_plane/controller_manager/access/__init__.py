"""Identity controllers: ServiceAccounts, tokens, the root CA, CSRs and aggregated roles."""
