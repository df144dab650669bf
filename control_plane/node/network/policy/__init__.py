"""NetworkPolicies in force on this node: ``policies`` and ``pods`` compile objects to nftables (pure),
``sandboxes`` knows whose an address is before the API does, ``enforcer`` keeps the kernel up to date."""
