"""The container runtime interface.

Generated messages, a client, and the runtime's state in our own frozen values.
"""
