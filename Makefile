# Two commands: `make up` gives a running cluster on this computer, `make test` passes the tests.
# Everything is installed by apt and pip; nothing else is downloaded.

# The distribution's Python, where it is new enough: it is what machines have, and built for speed (profile-guided,
# without a shared library), which others on the PATH often are not.
PYTHON ?= $(shell /usr/bin/python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo /usr/bin/python3 || echo python3)
# Tests at a time; most wait for servers now and then.
JOBS ?= 3
# Processes for unit tests; 0: pytest's own.
UNIT_JOBS ?= auto
# Which end-to-end tests, as an expression of markers; empty: all.
E2E ?=
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
APT_STAMP := .cache/.apt
export PATH := $(CURDIR)/.cache/bin:$(PATH)
# Container images like to set this; each process, and tests start thousands, would then compile all it imports anew.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help venv up down status plan lock test test-unit test-component test-roles test-e2e test-conformance test-upstream test-emulated test-operators test-gateway test-flannel test-cloud lint lint-quick lint-ansible format clean

help:  ## what can be done
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/' | expand -t 20

$(STAMP): pyproject.toml
	@command -v $(PYTHON) >/dev/null || { echo "python3 3.11 or newer is needed"; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "Python 3.11 or newer is needed; set PYTHON=..."; exit 1; }
	@$(PYTHON) -m venv $(VENV) 2>/dev/null || { apt-get update -qq && apt-get install -y -qq --no-install-recommends python3-venv >/dev/null && $(PYTHON) -m venv $(VENV); }
	@$(BIN)/pip install --quiet --disable-pip-version-check uv==0.13.8
	@$(BIN)/uv pip install --quiet --python $(BIN)/python --overrides scripts/overrides.txt -e '.[node,dev]'
	@touch $@

venv: $(STAMP)  ## the virtual environment with both packages

$(APT_STAMP): scripts/test-packages.sh
	@mkdir -p .cache
	@bash scripts/test-packages.sh
	@touch $@

.cache/bin/kubectl: scripts/fetch-kubectl.sh
	@bash scripts/fetch-kubectl.sh $(CURDIR)/.cache

# The oldest and the newest kubectl, and the helm beside each; `scripts/fetch_clients.py .cache all` has the rest.
.cache/bin/kubectl-1.%: scripts/fetch_clients.py | $(STAMP)
	@$(BIN)/python scripts/fetch_clients.py $(CURDIR)/.cache 1.$*

.cache/bin/client-go-checks: scripts/build-go-program.sh $(wildcard tests/integration/client_go/*)
	@bash scripts/build-go-program.sh tests/integration/client_go . $(CURDIR)/$@

PULUMI := github.com/pulumi/pulumi
.cache/bin/pulumi: scripts/build-go-program.sh scripts/pulumi-engine/go.mod
	@bash scripts/build-go-program.sh scripts/pulumi-engine $(PULUMI)/pkg/v3/cmd/pulumi $(CURDIR)/$@ \
		-X $(PULUMI)/sdk/v3/go/common/version.Version=$$(sed -nE 's|^\t$(PULUMI)/sdk/v3 (v[^ ]+).*|\1|p' scripts/pulumi-engine/go.mod)

up: $(STAMP)  ## six local machines and a highly available cluster on them
	$(BIN)/kubeforge up -i inventories/local.yml

down: $(STAMP)  ## removes the local cluster and its machines
	$(BIN)/kubeforge down -i inventories/local.yml --yes

status: $(STAMP)  ## machines, nodes and services of the local cluster
	$(BIN)/kubeforge status -i inventories/local.yml

plan: $(STAMP)  ## what `make up` would change
	$(BIN)/kubeforge plan -i inventories/local.yml

lint: lint-quick lint-ansible  ## ruff, mypy, import-linter, yamllint, codespell, ansible-lint

lint-quick: $(STAMP)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy control_plane kubeforge
	$(BIN)/lint-imports
	$(BIN)/yamllint -s playbooks roles inventories tests .config
	$(BIN)/codespell control_plane kubeforge playbooks roles templates inventories benchmarks tests docs scripts README.md CONTRIBUTING.md

# Apart, as it starts Ansible a hundred times: `make test` does all else meanwhile.
lint-ansible: $(STAMP)
	PATH=$(CURDIR)/$(BIN):$(PATH) ANSIBLE_ROLES_PATH=$(CURDIR)/roles ANSIBLE_COLLECTIONS_PATH=$(CURDIR)/playbooks/collections \
		$(BIN)/ansible-lint --offline -q

lock: $(STAMP)  ## pins every package with its hashes anew, in requirements/
	$(BIN)/python -m scripts.lock

format: $(STAMP)  ## rewrites the code in the house style
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

test-unit: $(STAMP)
	$(BIN)/pytest -q -n $(UNIT_JOBS) --maxprocesses=$(JOBS) tests/unit

COMPONENT_NEEDS := $(APT_STAMP) $(addprefix .cache/bin/,kubectl kubectl-1.27 kubectl-1.37 client-go-checks pulumi)
test-component: $(STAMP) $(COMPONENT_NEEDS)
	$(BIN)/pytest -q --durations=20 -n $(JOBS) --dist loadgroup tests/component tests/integration

test-roles: $(STAMP) $(APT_STAMP)
	bash scripts/molecule.sh

test-e2e: $(STAMP) $(APT_STAMP) .cache/bin/kubectl .cache/bin/pulumi  ## a whole cluster; RELEASE=trixie, jammy or noble, IMAGE=bare: on other machines
	E2E_RELEASE=$(RELEASE) E2E_IMAGE=$(IMAGE) $(BIN)/pytest -q --durations=20 -n 2 --dist loadgroup --no-loadscope-reorder -m '$(E2E)' tests/e2e

test-conformance: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## Kubernetes' conformance tests; KUBECONFIG=... for a cluster of yours
	CONFORMANCE_KUBECONFIG=$(KUBECONFIG) PATH=$(CURDIR)/$(BIN):$(PATH) bash scripts/conformance.sh

.cache/upstream-e2e/bin/kubelet: | $(STAMP)
	bash scripts/upstream-e2e.sh components

# Not part of `make test`: it builds Kubernetes.
test-upstream: $(STAMP) $(APT_STAMP) .cache/bin/kubectl .cache/upstream-e2e/bin/kubelet  ## upstream's own components on our API server and data
	$(BIN)/pytest -q tests/upstream

# Not part of `make test`: a machine in software takes a processor for one to two minutes.
test-emulated: $(STAMP) $(APT_STAMP)  ## what this kernel may lack: mode ipvs, IPsec, SELinux, NFS, iSCSI; needs qemu and in /boot a kernel of Debian
	$(BIN)/pytest -q -rs tests/emulated

# Not part of `make test`: it compiles for minutes.
test-operators: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## controller-runtime's, Flux's and KubeRay's own tests on our API server; needs Go 1.26
	$(BIN)/pytest -q tests/operators

# Not part of `make test`: it compiles for minutes, and runs for some.
test-gateway: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## Gateway API's own conformance suite on a small cluster; needs Go 1.26
	$(BIN)/pytest -q -rs tests/gateway_api

# Not part of `make test`: it compiles for minutes.
test-flannel: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## a cluster with flannel as its pod network; needs Go 1.26
	$(BIN)/pytest -q -rs tests/flannel

test-cloud: $(STAMP)  ## CLOUD=aws: up, a Service, down in your own account; costs money
	CLOUD=$(CLOUD) $(BIN)/pytest -q tests/cloud

# Component tests wait now and then, so that the others follow one another beside them; but clusters have the computer
# for themselves. With the tests marked `long`, two slow cores come close to the 90 minutes that a run may take:
# `make test-e2e` has them.
test:  ## lint, unit, component, role and end-to-end tests but the longest, against the real things
	@$(MAKE) --no-print-directory --jobs=2 lint-quick $(COMPONENT_NEEDS)
	@$(MAKE) --no-print-directory --jobs=2 test-component test-roles test-unit lint-ansible UNIT_JOBS=0
	@$(MAKE) --no-print-directory test-e2e E2E='not long'

clean:  ## what `make` made here, but not the cluster: see `make down`
	rm -rf $(VENV) .cache/.apt .mypy_cache .ruff_cache .pytest_cache
