"""Messages of the container storage interface and of the registration of node plug-ins."""
