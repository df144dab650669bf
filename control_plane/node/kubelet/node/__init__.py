"""The Node object and its Lease: what this machine is, can give, and how it does."""
