#!/bin/sh
# Prints the vault's password, so that it is never written to a file.
printf '%s\n' "${VAULT_PASSWORD:?set it to the password of the vault}"
