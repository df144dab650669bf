"""Authorizes requests with the Node, RBAC, ABAC and Webhook modes, and defines the default roles."""
