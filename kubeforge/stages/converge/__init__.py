"""Drives Ansible: writes its inventory (`variables`), runs it and reads its events (`ansible`), keeps the
stage."""
