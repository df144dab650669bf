#!/usr/bin/env bash
# Runs make targets one after another, also after a failure, and ends with one line for each.
# The failures are repeated before those lines, because a CI system may show only the end of the output.
# Usage: suites.sh TARGET...
set -uo pipefail
cd "$(dirname "$0")/.."
lines=() failed=() code=0
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT

for target in "$@"; do
  started=$SECONDS
  echo "== make $target"
  if [ "$target" = test-single-node ] && [ "$(id -u)" != 0 ]; then
    result="NOT RUN: a real cluster needs root (podman, bridges, cgroups); run \`sudo make $target\`"
    [ "${CI:-}" != true ] || code=1
  elif make --no-print-directory "$target" > >(tee "$logs/$target"); then
    result="passed in $((SECONDS - started)) s"
  else
    result="FAILED after $((SECONDS - started)) s" code=1
    failed+=("$target")
  fi
  lines+=("$(printf '%-22s %s' "$target" "$result")")
done

for target in "${failed[@]}"; do
  echo "== failures of make $target"
  grep -aE '^(FAILED|ERROR) tests/|^(E  |molecule: |fatal: |failed: )|: error: ' "$logs/$target" | tail -n 12 | cut -c 1-300
done
echo
printf '%s\n' "${lines[@]}"
printf '%-22s %d min %d s\n' total $((SECONDS / 60)) $((SECONDS % 60))
exit $code
