"""The client for all kinds of webhooks, and the resolution of their Services."""
