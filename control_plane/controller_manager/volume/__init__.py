"""Volume controllers: binding, attachment, protection, expansion and ephemeral PVCs."""
