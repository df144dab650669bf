"""The cloud controllers. Each uses one interface of the cloud provider."""
