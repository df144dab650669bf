"""Creates and maintains the built-in objects of a cluster after the API server starts."""
