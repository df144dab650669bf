# Two commands: `make up` gives a running cluster on this computer, `make test` passes the tests.
# They need only apt and pip. CONTRIBUTING.md describes the three test tiers and what each needs.

# The distribution's Python, where it is new enough: it is what machines have, and built for speed (profile-guided,
# without a shared library), which others on the PATH often are not.
PYTHON ?= $(shell /usr/bin/python3 -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))' 2>/dev/null && echo /usr/bin/python3 || echo python3)
# Tests at a time; most wait for servers now and then.
JOBS ?= 3
# Processes for unit tests; 0: pytest's own.
UNIT_JOBS ?= auto
# The cluster of `make up`, `down`, `status` and `plan`.
INVENTORY ?= inventories/local.yml
# Which end-to-end tests, as an expression of markers; empty: all.
E2E ?=
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
CONSTRAINTS := --constraints scripts/constraints.txt
APT_STAMP := .cache/.apt
export PATH := $(CURDIR)/.cache/bin:$(PATH)
# Container images like to set this; each process, and tests start thousands, would then compile everything it imports again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help venv up down status plan docs lock format clean lint lint-quick lint-ansible test test-tier2 test-all \
	test-unit test-sqlite test-single-node test-system test-roles test-ha test-go test-layouts test-clusters test-trixie \
	test-jammy test-component test-e2e test-conformance test-upstream test-emulated test-operators test-gateway \
	test-flannel test-opensearch test-terraform test-vm test-host test-aarch64 test-trixie-ha test-parity test-parity-replay test-chaos test-chaos-loopback \
	test-growth test-growth-sample test-convergence test-convergence-sample test-platform test-soak test-cloud fuzz collection bench coverage coverage-report audit release

help:  ## lists these targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/' | expand -t 20

$(STAMP): pyproject.toml scripts/constraints.txt
	@command -v $(PYTHON) >/dev/null || { echo "python3 3.11 to 3.14 is needed"; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "Python 3.11 to 3.14 is needed; set PYTHON=..."; exit 1; }
	@$(PYTHON) -m venv $(VENV) 2>/dev/null || { apt-get update -qq; apt-get install -y -qq --no-install-recommends python3-venv >/dev/null && $(PYTHON) -m venv $(VENV); }
	@$(BIN)/pip install --quiet --disable-pip-version-check uv==0.13.8
	@$(BIN)/uv pip install --quiet --python $(BIN)/python --overrides scripts/overrides.txt $(CONSTRAINTS) -e '.[node,dev]'
	@touch $@

venv: $(STAMP)  ## the virtual environment with both packages

$(APT_STAMP): scripts/test-packages.sh
	@mkdir -p .cache
	@bash scripts/test-packages.sh
	@touch $@

.cache/bin/kubectl: scripts/fetch-kubectl.sh | $(STAMP)
	@bash scripts/fetch-kubectl.sh $(CURDIR)/.cache $(BIN)/python

# The oldest and the newest kubectl, and the helm beside each; `scripts/fetch_clients.py .cache all` has the rest.
.cache/bin/kubectl-1.%: scripts/fetch_clients.py | $(STAMP)
	@$(BIN)/python scripts/fetch_clients.py $(CURDIR)/.cache 1.$*

.cache/bin/client-go-checks: scripts/build-go-program.sh $(wildcard tests/integration/client_go/*)
	@bash scripts/build-go-program.sh tests/integration/client_go . $(CURDIR)/$@

.cache/bin/client-go-load: scripts/build-go-program.sh $(addprefix tests/integration/client_go/,go.mod load/main.go)
	@bash scripts/build-go-program.sh tests/integration/client_go ./load $(CURDIR)/$@

.cache/bin/h2spec: scripts/build-go-program.sh scripts/h2spec/go.mod
	@bash scripts/build-go-program.sh scripts/h2spec github.com/summerwind/h2spec/cmd/h2spec $(CURDIR)/$@

# Any Go since 1.19 builds it, including Debian 12's, which the second tier installs where there is none.
.cache/bin/linearizability: $(wildcard tests/chaos/linearizability/*) | $(APT_STAMP)
	cd tests/chaos/linearizability && go build -buildvcs=false -o $(CURDIR)/$@ .

PULUMI := github.com/pulumi/pulumi
.cache/bin/pulumi: scripts/build-go-program.sh scripts/pulumi-engine/go.mod
	@bash scripts/build-go-program.sh scripts/pulumi-engine $(PULUMI)/pkg/v3/cmd/pulumi $(CURDIR)/$@ \
		-X $(PULUMI)/sdk/v3/go/common/version.Version=$$(sed -nE 's|^\t$(PULUMI)/sdk/v3 (v[^ ]+).*|\1|p' scripts/pulumi-engine/go.mod)

up: $(STAMP)  ## six local machines and a highly available cluster on them
	$(BIN)/kubeforge up -i "$(INVENTORY)"

down: $(STAMP)  ## removes the local cluster and its machines
	$(BIN)/kubeforge down -i "$(INVENTORY)" --yes

status: $(STAMP)  ## machines, nodes and services of the local cluster
	$(BIN)/kubeforge status -i "$(INVENTORY)"

plan: $(STAMP)  ## what `make up` would change
	$(BIN)/kubeforge plan -i "$(INVENTORY)"

lint: $(STAMP)  ## ruff, mypy, import-linter, yamllint, codespell, ansible-lint
	@$(MAKE) --no-print-directory --jobs=2 lint-quick lint-ansible

lint-quick: $(STAMP)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/yamllint -s playbooks roles inventories tests .config .github
	$(BIN)/codespell control_plane kubeforge playbooks roles templates inventories benchmarks tests docs scripts *.md

# Separate, because it starts Ansible a hundred times: the other linters run meanwhile.
lint-ansible: $(STAMP)
	PATH=$(CURDIR)/$(BIN):$(PATH) ANSIBLE_ROLES_PATH=$(CURDIR)/roles ANSIBLE_COLLECTIONS_PATH=$(CURDIR)/playbooks/collections \
		$(BIN)/ansible-lint --offline -q

collection: $(STAMP)  ## builds the Ansible collection in dist/
	$(BIN)/python -m scripts.collection dist

docs: $(STAMP)  ## regenerates the reference pages, and builds the manual as a site in build/site
	$(BIN)/python -m scripts.settings_page
	$(BIN)/python -m scripts.settings_schema
	$(BIN)/python -m scripts.cli_page
	$(BIN)/python -m tests.parity.differences
	$(BIN)/mkdocs build

release: $(STAMP)  ## builds the wheels, the sdist, the collection, the manual, an SBOM and checksums in dist/; TAG=v1.2.3 must match
	$(BIN)/python -m scripts.release

# pip-audit takes one version of each package, and the three files may differ.
audit: $(STAMP)  ## checks the pinned packages for known vulnerabilities; needs internet access
	@code=0; for pins in requirements/*.txt scripts/constraints.txt; do echo "== $$pins"; \
		$(BIN)/uv tool run --quiet --python $(BIN)/python $(CONSTRAINTS) pip-audit --strict --disable-pip --no-deps \
			--progress-spinner off --requirement $$pins || code=1; \
	done; exit $$code

# The old pins would conflict with a version that was just changed in pyproject.toml.
lock: CONSTRAINTS :=
lock: $(STAMP)  ## pins every package, in requirements/ and scripts/constraints.txt
	$(BIN)/python -m scripts.lock

format: $(STAMP)  ## formats the code
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

# -- The test tiers. tests/tiers.py puts each test into one.

TIER1 := lint test-unit test-sqlite test-single-node
TIER2 := test-system test-parity-replay test-chaos-loopback test-growth-sample test-roles test-ha test-convergence-sample
TIER3 := test-go test-layouts test-clusters test-trixie test-jammy test-conformance test-operators test-gateway \
	test-flannel test-trixie-ha test-vm test-host test-aarch64 test-emulated test-upstream test-parity test-growth test-chaos test-opensearch \
	test-convergence test-terraform test-platform test-soak
SUITES ?= $(TIER1) $(TIER2) $(TIER3)

test:  ## linters, unit tests, component tests on SQLite; as root also a real single-node cluster
	@bash scripts/suites.sh $(TIER1)

test-tier2:  ## what CI runs after `make test`: the other component tests, the roles, HA clusters; needs root
	@bash scripts/suites.sh $(TIER2)

test-all:  ## every suite; in parts with SUITES="test-go test-layouts"; needs root, Go 1.26 and qemu
	@bash scripts/suites.sh $(SUITES)

CLIENTS := $(addprefix .cache/bin/,kubectl kubectl-1.27 kubectl-1.37)
GO_PROGRAMS := .cache/bin/client-go-checks .cache/bin/pulumi .cache/bin/h2spec
COMPONENT_TESTS := $(BIN)/pytest -q --durations=10 -n $(JOBS) --dist loadgroup tests/component tests/integration
CLUSTER_TESTS := E2E_RELEASE=$(RELEASE) E2E_IMAGE=$(IMAGE) $(BIN)/pytest -q --durations=10

test-unit: $(STAMP)
	$(BIN)/pytest -q -n $(UNIT_JOBS) --maxprocesses=$(JOBS) tests/unit

test-sqlite: $(STAMP) $(CLIENTS)
	$(COMPONENT_TESTS) -m tier1

test-single-node: $(STAMP) .cache/bin/kubectl
	$(CLUSTER_TESTS) tests/e2e/test_smoke.py

test-system: $(STAMP) $(APT_STAMP) $(CLIENTS)
	$(COMPONENT_TESTS) -m tier2

test-roles: $(STAMP) $(APT_STAMP)
	bash scripts/molecule.sh

test-ha: $(STAMP) $(APT_STAMP) .cache/bin/kubectl
	$(CLUSTER_TESTS) -rP tests/e2e -m tier2

test-convergence-sample: $(STAMP) $(APT_STAMP) .cache/bin/kubectl
	$(CLUSTER_TESTS) tests/convergence -m tier2

test-platform: $(STAMP) $(APT_STAMP) $(CLIENTS)  ## Calico, Prometheus, operators and GitOps through an upgrade and a restore; PLATFORM_SOURCES=DIRECTORY
	$(CLUSTER_TESTS) --capture=no tests/platform_stack/test_platform.py

test-soak: $(STAMP) $(APT_STAMP) $(CLIENTS)  ## the same software under two hours of churn; SOAK_MINUTES=20
	$(CLUSTER_TESTS) --capture=no tests/platform_stack/test_soak.py

test-go: $(STAMP) $(APT_STAMP) $(CLIENTS) $(GO_PROGRAMS)
	$(COMPONENT_TESTS) -m tier3

test-layouts: $(STAMP) $(APT_STAMP) .cache/bin/kubectl
	$(CLUSTER_TESTS) tests/e2e/test_layouts.py -m tier3

test-clusters: $(STAMP) $(APT_STAMP) .cache/bin/kubectl .cache/bin/pulumi
	$(CLUSTER_TESTS) tests/e2e --ignore tests/e2e/test_layouts.py -m tier3

test-trixie test-jammy: test-%: $(STAMP) $(APT_STAMP) .cache/bin/kubectl
	E2E_RELEASE=$* $(BIN)/pytest -q tests/e2e/test_single_machine.py

test-trixie-ha: $(STAMP) $(APT_STAMP) .cache/bin/kubectl
	E2E_RELEASE=trixie $(BIN)/pytest -q tests/e2e/test_layouts.py -k load-balancers

test-vm: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## clusters on a libvirt VM: cgroup v2, reboots, power cuts; needs root
	$(BIN)/pytest -v -rs --capture=no --durations=20 tests/vm/test_vm_cluster.py

test-host: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## the README's commands in a VM with Debian 12's kernel, before and after a reboot
	$(BIN)/pytest -v -rs --capture=no --durations=20 tests/vm/test_stock_host.py

test-aarch64: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## a single-node cluster in an emulated aarch64 VM
	$(BIN)/pytest -v -rs --capture=no --durations=20 tests/vm/test_aarch64.py

test-component: $(STAMP) $(APT_STAMP) $(CLIENTS) $(GO_PROGRAMS)  ## the component tests of all tiers
	$(COMPONENT_TESTS)

# Arguments of pytest.
TESTS ?= tests/unit tests/component -m tier1
coverage: $(STAMP) $(CLIENTS)  ## line coverage by package, and as HTML in build/coverage/html; TESTS="tests/unit -k rbac" selects tests
	rm -rf build/coverage
	@$(BIN)/coverage run -m pytest -q $(TESTS); code=$$?; $(MAKE) --no-print-directory coverage-report && exit $$code

coverage-report: $(STAMP)
	$(BIN)/python -m scripts.coverage_report

test-e2e: $(STAMP) $(APT_STAMP) .cache/bin/kubectl .cache/bin/pulumi  ## the cluster tests of all tiers; RELEASE=trixie, jammy or noble, IMAGE=bare
	$(CLUSTER_TESTS) -m '$(E2E)' tests/e2e

test-conformance: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## Kubernetes' conformance tests; KUBECONFIG=... selects an existing cluster
	CONFORMANCE_KUBECONFIG=$(KUBECONFIG) PATH=$(CURDIR)/$(BIN):$(PATH) bash scripts/conformance.sh

UPSTREAM_BIN ?= .cache/upstream/bin
.cache/upstream/bin/kubelet:
	@command -v micromamba >/dev/null || { echo "install micromamba, or set UPSTREAM_BIN to a directory with upstream's binaries"; exit 1; }
	micromamba create -q -y -p $(CURDIR)/.cache/upstream -c conda-forge kubernetes-server=1.34.3 kubernetes-node=1.34.3 coredns

UPSTREAM_OLDER_BIN ?= .cache/upstream-older/bin
.cache/upstream-older/bin/kubelet:
	@command -v micromamba >/dev/null || { echo "install micromamba, or set UPSTREAM_OLDER_BIN to a directory with the previous minor version"; exit 1; }
	micromamba create -q -y -p $(CURDIR)/.cache/upstream-older -c conda-forge kubernetes-server=1.33.4 kubernetes-node=1.33.4

test-upstream: $(STAMP) $(APT_STAMP) $(CLIENTS) $(UPSTREAM_BIN)/kubelet $(UPSTREAM_OLDER_BIN)/kubelet  ## upstream's binaries next to ours, and the adoption of kubeadm clusters
	$(BIN)/pytest -q -rP tests/upstream

test-convergence: $(STAMP) $(APT_STAMP) .cache/bin/kubectl .cache/bin/pulumi $(UPSTREAM_BIN)/kubelet $(UPSTREAM_OLDER_BIN)/kubelet  ## every change of the inventory gives the same cluster as a fresh install; needs Go 1.26 and micromamba
	$(CLUSTER_TESTS) -rP tests/convergence tests/migration

OPENSEARCH ?= .cache/opensearch/bin/opensearch
.cache/opensearch/bin/opensearch:
	@command -v micromamba >/dev/null || { echo "install micromamba, or set OPENSEARCH to OpenSearch's bin/opensearch"; exit 1; }
	micromamba create -q -y -p $(CURDIR)/.cache/opensearch -c conda-forge opensearch=3.5.0

test-opensearch: $(STAMP) $(OPENSEARCH)  ## the log shipper against a real OpenSearch; needs micromamba or OPENSEARCH=.../bin/opensearch
	OPENSEARCH=$(OPENSEARCH) $(BIN)/pytest -q tests/opensearch

.cache/opentofu/bin/tofu:
	@command -v micromamba >/dev/null || { echo "install micromamba, or put tofu on the PATH"; exit 1; }
	micromamba create -q -y -p $(CURDIR)/.cache/opentofu -c conda-forge opentofu=1.11.5

test-terraform: $(STAMP) $(APT_STAMP) $(if $(shell command -v tofu),,.cache/opentofu/bin/tofu)  ## the Terraform example with OpenTofu; needs micromamba or tofu
	$(BIN)/pytest -q tests/component/kubeforge/test_terraform_example.py

test-parity: $(STAMP) $(APT_STAMP) $(UPSTREAM_BIN)/kubelet  ## the same scenarios on upstream's binaries and ours; RECORD=1 records, PARITY=kubelet selects an area
	PARITY_RECORD=$(RECORD) $(BIN)/pytest -q -rP tests/parity/$(PARITY) -m tier3

test-parity-replay: $(STAMP) $(APT_STAMP)  ## a sample of those scenarios, compared with upstream's recorded outcomes
	$(BIN)/pytest -q --durations=10 -n $(JOBS) --dist loadgroup tests/parity/$(PARITY) -m 'not tier3'

test-chaos: $(STAMP) $(APT_STAMP) .cache/bin/linearizability  ## an HA cluster under partitions, pauses and bad disks; CHAOS_SEED=2, CHAOS_SECONDS=3600, INVENTORY=...
	CHAOS_INVENTORY=$(if $(filter file,$(origin INVENTORY)),,$(INVENTORY)) $(BIN)/pytest -q --capture=no tests/chaos -m tier3

test-chaos-loopback: $(STAMP) $(APT_STAMP) .cache/bin/linearizability  ## the same checks on processes instead of machines, for 45 seconds
	$(BIN)/pytest -q --capture=no tests/chaos -m tier2

test-growth: $(STAMP) $(APT_STAMP)  ## grows every list and map that a tenant controls, and measures each service; GROWTH=regex selects fields
	$(BIN)/pytest -q tests/growth -m tier3

test-growth-sample: $(STAMP) $(APT_STAMP)  ## a few of those fields
	$(BIN)/pytest -q tests/growth -m tier2

test-emulated: $(STAMP) $(APT_STAMP)  ## IPVS, IPsec, SELinux, NFS and iSCSI in VMs; needs qemu and a Debian kernel in /boot
	$(BIN)/pytest -q -rs tests/emulated

test-operators: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## controller-runtime's, Flux's and KubeRay's own tests on our API server; needs Go 1.26
	$(BIN)/pytest -q tests/operators

test-gateway: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## Gateway API's conformance suite on a small cluster, and its CRDs against ours; needs Go 1.26
	$(BIN)/pytest -q -rs tests/gateway_api

test-flannel: $(STAMP) $(APT_STAMP) .cache/bin/kubectl  ## a cluster with flannel as its pod network; needs Go 1.26
	$(BIN)/pytest -q -rs tests/flannel

test-cloud: $(STAMP)  ## CLOUD=aws: up, a Service, down in your own account; costs money
	CLOUD=$(CLOUD) $(BIN)/pytest -q tests/cloud

bench: $(STAMP) $(if $(filter 0,$(shell id -u)),$(APT_STAMP)) .cache/bin/kubectl .cache/bin/client-go-load  ## compares CPU time and memory with the Go programs in PEERS or PATH; BENCH="--rows api --scale 0.1"
	@$(BIN)/python benchmarks/compare.py --peers $(PEERS) $(BENCH)

FUZZ_SECONDS ?= 120
fuzz: $(STAMP)  ## fuzzes our parsers with atheris; FUZZ="http2 cel" selects targets, FUZZ_SECONDS is the time for each
	@$(BIN)/uv pip install --quiet --python $(BIN)/python atheris==3.0.0
	$(BIN)/python -m tests.fuzz --seconds $(FUZZ_SECONDS) $(FUZZ)

clean:  ## removes the virtual environment and the linters' caches; `make down` removes the cluster
	rm -rf $(VENV) .cache/.apt .mypy_cache .ruff_cache .pytest_cache
