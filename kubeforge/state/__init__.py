"""A cluster's keys and records, in its directory on the admin host (`local`), and the `journal`.

Uses: no other package.
"""
