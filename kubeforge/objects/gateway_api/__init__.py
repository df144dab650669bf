"""The Gateway API CRDs. `crds` builds them from the schemas in the other modules."""
