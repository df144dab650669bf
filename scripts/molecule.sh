#!/usr/bin/env bash
# Runs the Molecule scenarios of the roles named, two at a time; each has machines of its own. Without names: all
# roles, those that a scenario of `tests/molecule` has on the same machines, which saves most of the time.
# Usage: molecule.sh [ROLE...]      JOBS=2 by default; logs in .cache/molecule/
set -uo pipefail
cd "$(dirname "$0")/.."
top=$PWD
logs=$top/.cache/molecule
mkdir -p "$logs"
export PATH=$top/.venv/bin:$PATH ANSIBLE_FORCE_COLOR=0 PY_COLORS=0
if [ $# -gt 0 ]; then
  folders=("${@/#/roles/}")
else
  mapfile -t folders < <(
    printf '%s\n' tests/molecule/{together,bare,several}
    find roles -path '*/molecule/default/molecule.yml' | cut -d/ -f1,2 | sort |
      grep -vxFf <(grep -ho 'roles/[a-z_]*' tests/molecule/*/molecule/default/verify.yml)
  )
fi

run_one() {
  local folder=$1 name=${1##*/} started=$SECONDS
  if (cd "$top/$folder" && molecule test --all >"$logs/$name.log" 2>&1 </dev/null); then
    echo "molecule: $name passed in $((SECONDS - started)) s"
  else
    echo "molecule: $name FAILED after $((SECONDS - started)) s; the end of $logs/$name.log:"
    tail -n 40 "$logs/$name.log"
    awk '/^TASK /{task=$0; sub(/ \*+$/, "", task)} /^(fatal|failed): /{print "molecule: " task; print}' "$logs/$name.log"
    return 1
  fi
}
export -f run_one
export top logs

printf '%s\0' "${folders[@]}" | xargs -0 -n 1 -P "${JOBS:-2}" bash -c 'run_one "$1" || touch "$logs/failed.${1##*/}"' _
failed=$(find "$logs" -name 'failed.*' | wc -l)
rm -f "$logs"/failed.*
echo "$((${#folders[@]} - failed)) passed, $failed failed"
[ "$failed" -eq 0 ]
