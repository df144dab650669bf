"""The kubelet's image credential provider for the private registries of AWS, Google Cloud and Azure."""
