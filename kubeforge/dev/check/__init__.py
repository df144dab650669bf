"""Checks manifests against an API server of their own: `kubeforge dev --check`.

`sources` finds and renders texts → `documents` makes objects of them that know their lines → `server` sends
them → `findings` says what is wrong, and where → `reports` writes it down.
"""
