"""Checks that nodes are Ready, DNS resolves, and pods reach each other through a Service."""
