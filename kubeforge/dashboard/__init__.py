"""The local web server of `kubeforge dashboard` and the data that it shows.

Uses: backups, commands, inventory, membership, state, status, users.
"""
