#!/usr/bin/env bash
# Fails with a message unless Go is new enough for the module in a directory. Usage: check-go.sh DIRECTORY
set -euo pipefail
cd "$1"
needed=$(sed -nE 's/^go ([0-9]+\.[0-9]+).*/\1/p' go.mod)
# In the module's directory, an older Go reports the toolchain that it switches to, if GOTOOLCHAIN allows that.
found=$(go version 2>/dev/null | sed -nE 's/.* go([0-9]+\.[0-9]+).*/\1/p') || true
if [ -z "$found" ] || ! printf '%s\n' "$needed" "$found" | sort --check=quiet --version-sort; then
  echo "$1 needs Go $needed or newer, but the PATH has ${found:+Go }${found:-no working Go}. Install it from https://go.dev/dl/." >&2
  exit 1
fi
