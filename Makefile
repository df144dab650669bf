# Two commands: `make up` gives a running cluster on this computer, `make test` passes the tests.
# They get what they need with apt, pip and from conda-forge. docs/testing.md describes the three test tiers and what each needs.

PYTHON_VERSION := $(shell cat .python-version)
# Fetched if the PATH has none, so that `make up` works on a new server.
OWN_PYTHON := .cache/python/bin/python$(PYTHON_VERSION)
PYTHON ?= $(shell python$(PYTHON_VERSION) -c '' 2>/dev/null && echo python$(PYTHON_VERSION) || echo $(OWN_PYTHON))
# Tests at a time; most wait for servers now and then.
JOBS ?= 3
export PYTEST_JOBS := $(JOBS)
# Processes for unit tests; 0: pytest's own.
export UNIT_JOBS ?= auto
# The cluster of `make up`, `down`, `status` and `plan`.
INVENTORY ?= inventories/local.yml
# The distribution and the image of the machines in cluster tests.
export E2E_RELEASE ?= $(RELEASE)
export E2E_IMAGE ?= $(IMAGE)
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
# `make up` needs no development tools. Where they are installed already, they are kept up to date too.
RUNTIME_STAMP := $(if $(wildcard $(STAMP)),$(STAMP),$(VENV)/.runtime)
CONSTRAINTS := --constraints scripts/constraints.txt
# uv with pip's settings, such as a mirror.
UV := $(BIN)/python -P kubeforge/software/bundle/pip_settings.py $(BIN)/uv
SUDO := $(if $(filter 0,$(shell id -u)),,sudo)
APT_STAMP := .cache/.apt
COMMA := ,
export PATH := $(CURDIR)/.cache/bin:$(PATH)
# Container images like to set this; each process, and tests start thousands, would then compile everything it imports again.
unexport PYTHONDONTWRITEBYTECODE

# tests/suites.toml describes each test suite, and each is a target.
ALL_SUITES := $(shell sed -n 's/^\[\(.*\)\]$$/\1/p' tests/suites.toml)

.PHONY: help venv up down status plan docs lock format clean lint-quick lint-ansible test test-tier2 test-all $(ALL_SUITES) \
	test-soak-platform fuzz mutate collection bench coverage coverage-report audit release

help:  ## lists these targets
	@{ grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/'; \
		awk -F '"' '/^\[/ { name = substr($$0, 2, length($$0) - 2) } /^about = / { print name "\t " $$2 }' tests/suites.toml; } | expand -t 24

# Creates the virtual environment, installs the requirement in the first argument into it, and runs the second.
define install_venv
@$(PYTHON) -V | grep -qF ' $(PYTHON_VERSION).' || { echo "Python $(PYTHON_VERSION) is needed; leave PYTHON out, or name another"; exit 1; }
@$(PYTHON) -c 'import ensurepip' 2>/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq --no-install-recommends python$(PYTHON_VERSION)-venv >/dev/null; }
@[ "$$($(BIN)/python -V 2>/dev/null)" = "$$($(PYTHON) -V)" ] || rm -rf $(VENV)
@$(PYTHON) -m venv $(VENV)
@$(BIN)/pip install --quiet --disable-pip-version-check uv==0.14.1
@$(UV) pip install --quiet --python $(BIN)/python --overrides scripts/overrides.txt $(CONSTRAINTS) -e '$(1)'
$(2)
@touch $@
endef

$(OWN_PYTHON): $(wildcard requirements/python-*.txt)
	@sh scripts/fetch-python.sh "$(CURDIR)/.cache/python"
	@touch $@

$(STAMP): pyproject.toml scripts/constraints.txt .python-version $(filter $(OWN_PYTHON),$(PYTHON))
	$(call install_venv,.[node$(COMMA)dev],@$(BIN)/python -m scripts.service_commands)

$(VENV)/.runtime: pyproject.toml scripts/constraints.txt .python-version $(filter $(OWN_PYTHON),$(PYTHON))
	$(call install_venv,.)

venv: $(STAMP)  ## the development environment, with the linters and test tools; users run ./install.sh

$(APT_STAMP): scripts/test-packages.sh
	@mkdir -p .cache
	@bash scripts/test-packages.sh
	@touch $@

.cache/bin/kubectl: scripts/fetch-kubectl.sh | $(STAMP)
	@bash scripts/fetch-kubectl.sh $(CURDIR)/.cache $(BIN)/python

.cache/bin/restic: | $(STAMP)
	@$(BIN)/python -m scripts.fetch_restic $(CURDIR)/.cache

# The oldest and the newest kubectl, and the helm beside each; `scripts/fetch_clients.py .cache all` has the rest.
.cache/bin/kubectl-1.%: scripts/fetch_clients.py | $(STAMP)
	@$(BIN)/python scripts/fetch_clients.py $(CURDIR)/.cache 1.$*

.cache/bin/client-go-checks: scripts/build-go-program.sh $(wildcard tests/integration/client_go/*)
	@bash scripts/build-go-program.sh tests/integration/client_go . $(CURDIR)/$@

.cache/bin/client-go-load: scripts/build-go-program.sh $(addprefix tests/integration/client_go/,go.mod load/main.go)
	@bash scripts/build-go-program.sh tests/integration/client_go ./load $(CURDIR)/$@

.cache/bin/h2spec: scripts/build-go-program.sh scripts/h2spec/go.mod
	@bash scripts/build-go-program.sh scripts/h2spec github.com/summerwind/h2spec/cmd/h2spec $(CURDIR)/$@

# The second tier must not skip this check, so a missing or old Go is an error here.
.cache/bin/linearizability: $(wildcard tests/chaos/linearizability/*)
	@bash scripts/check-go.sh tests/chaos/linearizability
	cd tests/chaos/linearizability && go build -buildvcs=false -o $(CURDIR)/$@ .

PULUMI := github.com/pulumi/pulumi
.cache/bin/pulumi: scripts/build-go-program.sh scripts/pulumi-engine/go.mod
	@bash scripts/build-go-program.sh scripts/pulumi-engine $(PULUMI)/pkg/v3/cmd/pulumi $(CURDIR)/$@ \
		-X $(PULUMI)/sdk/v3/go/common/version.Version=$$(sed -nE 's|^\t$(PULUMI)/sdk/v3 (v[^ ]+).*|\1|p' scripts/pulumi-engine/go.mod)

up: $(RUNTIME_STAMP)  ## six local machines and a highly available cluster on them
	$(BIN)/kubeforge up -i "$(INVENTORY)"

down: $(RUNTIME_STAMP)  ## removes the local cluster and its machines
	$(BIN)/kubeforge down -i "$(INVENTORY)" --yes

status: $(RUNTIME_STAMP)  ## machines, nodes and services of the local cluster
	$(BIN)/kubeforge status -i "$(INVENTORY)"

plan: $(RUNTIME_STAMP)  ## what `make up` would change
	$(BIN)/kubeforge plan -i "$(INVENTORY)"

lint-quick: $(STAMP)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/yamllint -s playbooks roles inventories tests .config .github
	$(BIN)/codespell control_plane kubeforge playbooks roles templates inventories benchmarks tests docs scripts *.md

# Separate, so that the other linters run meanwhile.
lint-ansible: $(STAMP)
	PATH=$(CURDIR)/$(BIN):$(PATH) ANSIBLE_ROLES_PATH=$(CURDIR)/roles ANSIBLE_COLLECTIONS_PATH=$(CURDIR)/playbooks/collections \
		$(BIN)/python -P scripts/ansible_lint.py --offline -q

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

# pip-audit takes one version of each package. The three files may differ.
audit: $(STAMP)  ## checks the pinned packages for known vulnerabilities; needs internet access
	@mkdir -p build; code=0; for pins in requirements/node.txt requirements/operator.txt scripts/constraints.txt; do \
		echo "== $$pins"; \
		sed -nE "s/^([^ #]+==[^ ]+).*/\1/p" $$pins >build/audit.txt; \
		$(UV) tool run --quiet --python $(BIN)/python $(CONSTRAINTS) pip-audit --strict --disable-pip --no-deps \
			--progress-spinner off --requirement build/audit.txt || code=1; \
	done; exit $$code

# The old pins would conflict with a version that was just changed in pyproject.toml.
lock: CONSTRAINTS :=
lock: $(STAMP)  ## pins every package, in requirements/ and scripts/constraints.txt
	$(BIN)/python -m scripts.lock

format: $(STAMP)  ## formats the code
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

# -- The test tiers. tests/suites.toml maps directories to suites and tiers. KEEP_GOING=1 continues after a failed suite.
# TIER=2 runs only that tier of a suite, FULL=1 adds the tests marked `long`, and RERUN=1 makes `test-all` repeat what has passed.

RUN_SUITES := $(BIN)/python -m scripts.suites
SUITES ?= tier1 tier2 tier3

test: $(STAMP)  ## linters, unit tests, component tests on SQLite; as root also a real single-node cluster
	@$(RUN_SUITES) tier1

test-tier2: $(STAMP)  ## what CI runs after `make test`: the other component tests, the roles, an HA cluster; needs root
	@$(RUN_SUITES) tier2

test-all: $(STAMP)  ## every suite that has not passed on this code; SUITES="test-years test-layouts" selects; needs root, Go 1.27 and qemu
	@$(RUN_SUITES) --continue $(SUITES)

$(ALL_SUITES): $(STAMP)
	@$(RUN_SUITES) $@

test-soak-platform:
	@echo "This suite was removed. test-soak runs its churn, and test-platform its software." >&2; exit 1

# -- What the suites need.

CLIENTS := $(addprefix .cache/bin/,kubectl kubectl-1.27 kubectl-1.37)
UPSTREAM_BIN ?= .cache/upstream/bin
UPSTREAM_OLDER_BIN ?= .cache/upstream-older/bin
OPENSEARCH ?= .cache/opensearch/bin/opensearch

need-packages: $(APT_STAMP) .cache/bin/restic
need-kubectl: .cache/bin/kubectl
need-clients: $(CLIENTS)
need-program-versions: $(APT_STAMP) $(addprefix .cache/bin/kubectl-1.,28 29 33 36)
	@$(BIN)/python -m scripts.fetch_programs .cache all
need-linearizability: .cache/bin/linearizability
need-pulumi: .cache/bin/pulumi
need-go-programs: .cache/bin/client-go-checks .cache/bin/pulumi .cache/bin/h2spec
need-upstream: $(UPSTREAM_BIN)/kubelet
need-older-upstream: $(UPSTREAM_OLDER_BIN)/kubelet
need-opensearch: $(OPENSEARCH)
need-tofu: $(if $(shell command -v tofu),,.cache/opentofu/bin/tofu)
need-registry: $(if $(shell command -v docker-registry),,.cache/bin/docker-registry)
need-pebble: $(if $(shell command -v pebble),,.cache/bin/pebble)
need-cosign: $(if $(shell command -v cosign),,.cache/bin/cosign)
need-coredns: $(if $(shell command -v coredns),,.cache/bin/coredns)
need-minio: $(if $(shell command -v minio)$(and $(PLATFORM_SOURCES),$(wildcard $(PLATFORM_SOURCES)/bin/minio)),,.cache/bin/minio)

# Installs packages from conda-forge into the directory above the target's. The second argument is the alternative.
define from_conda_forge
@command -v micromamba >/dev/null || { echo "install micromamba, or $(2)"; exit 1; }
micromamba create -q -y -p $(abspath $(@D)/..) -c conda-forge $(1)
endef

.cache/upstream/bin/kubelet:
	$(call from_conda_forge,kubernetes-server=1.34.3 kubernetes-node=1.34.3 coredns,set UPSTREAM_BIN to a directory with upstream's binaries)

.cache/upstream-older/bin/kubelet:
	$(call from_conda_forge,kubernetes-server=1.33.4 kubernetes-node=1.33.4,set UPSTREAM_OLDER_BIN to a directory with the previous minor version)

.cache/opensearch/bin/opensearch:
	$(call from_conda_forge,opensearch=3.5.0,set OPENSEARCH to OpenSearch's bin/opensearch)

# The release of the `protobuf` package, which refuses modules from a newer one.
.cache/protoc/bin/protoc:
	$(call from_conda_forge,libprotobuf=6.33.5,copy protoc 33.5 to $@)

.cache/opentofu/bin/tofu:
	$(call from_conda_forge,opentofu=1.11.5,put tofu on the PATH)

.cache/minio/bin/minio:
	$(call from_conda_forge,minio-server=2025.01.20.14.49.07,put minio on the PATH)

.cache/bin/minio: .cache/minio/bin/minio
	mkdir -p $(@D) && ln -sf ../minio/bin/minio $@

.cache/cosign/bin/cosign:
	$(call from_conda_forge,cosign=3.0.4,put cosign 3 on the PATH)

.cache/bin/cosign: .cache/cosign/bin/cosign
	mkdir -p $(@D) && ln -sf ../cosign/bin/cosign $@

.cache/coredns/bin/coredns:
	$(call from_conda_forge,coredns=1.8.4,put coredns on the PATH)

.cache/bin/coredns: .cache/coredns/bin/coredns
	mkdir -p $(@D) && ln -sf ../coredns/bin/coredns $@

# The packages are only unpacked. Installing docker-registry would start it on this computer at each boot.
.cache/bin/docker-registry .cache/bin/pebble:
	mkdir -p $(@D) && work=$$(mktemp -d) && (cd $$work && apt-get download -qq $(@F) && dpkg-deb -x *.deb .) \
	  && mv $$work/usr/bin/$(@F) $@ && rm -r $$work

# -- Measurements.

# Arguments of pytest.
TESTS ?= tests/unit tests/component -m tier1
coverage: $(STAMP) $(CLIENTS)  ## line coverage by package, and as HTML in build/coverage/html; TESTS="tests/unit -k rbac" selects tests
	rm -rf build/coverage
	@$(BIN)/coverage run -m pytest -q $(TESTS); code=$$?; $(MAKE) --no-print-directory coverage-report && exit $$code

coverage-report: $(STAMP)
	$(BIN)/python -m scripts.coverage_report

bench: $(STAMP) $(if $(filter 0,$(shell id -u)),$(APT_STAMP)) .cache/bin/kubectl .cache/bin/client-go-load  ## compares CPU time and memory with the Go programs in PEERS or PATH; BENCH="--rows api --scale 0.1"
	@$(BIN)/python benchmarks/compare.py --peers $(PEERS) $(BENCH)

mutate: $(STAMP) $(CLIENTS)  ## how many of 60 seeded one-line bugs the tests catch; MUTATE="--count 5 --seed 2 --areas restore roles/etcd"
	@$(BIN)/python -m scripts.mutate $(MUTATE)

FUZZ_SECONDS ?= 120
fuzz: $(STAMP)  ## fuzzes our parsers; FUZZ="http2 cel" selects targets, FUZZ_SECONDS is the time for each
	$(BIN)/python -m tests.fuzz --seconds $(FUZZ_SECONDS) $(FUZZ)

clean:  ## removes the virtual environment and the linters' caches; `make down` removes the cluster
	rm -rf $(VENV) .cache/python .cache/.apt .mypy_cache .ruff_cache .pytest_cache
