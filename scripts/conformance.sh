#!/usr/bin/env bash
# Kubernetes' conformance tests against the cluster of CONFORMANCE_KUBECONFIG, or a small one started for them.
# Tests mostly wait for pods, so several run at once; those that change nodes run alone afterwards.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ -z "${CONFORMANCE_KUBECONFIG:-}" ]; then
  inventory=tests/conformance/inventory.yml
  trap 'kubeforge down -i "$inventory" --yes; python -m tests.support.egress release "$inventory"' EXIT
  python -m tests.support.egress restrict "$inventory"
  kubeforge up -i "$inventory"
  export CONFORMANCE_KUBECONFIG=$PWD/tests/conformance/.kubeforge/conformance/admin.conf
fi
code=0
# The workers leave a directory listing open when they exit.
pytest -q --junitxml=build/junit/test-conformance.xml -n "${CONFORMANCE_WORKERS:-6}" -W default::ResourceWarning -m 'not serial' tests/conformance "$@" || code=$?
pytest -q --junitxml=build/junit/test-conformance-serial.xml -m serial tests/conformance "$@" || code=$?
exit $code
