# Every task of the project. `make` alone lists them. Needs Python 3.11 or 3.12, make and git.
#
#   PYTHON=python3.11   interpreter to build the environment from
#   VENV=.venv-3.11     where the environment lives, to keep one per Python version
#   ARGS="..."          extra flags for the command behind dev, test, cluster, compose-test, model, bench, ...

SHELL := /bin/sh
.DEFAULT_GOAL := help

VENV ?= .venv
PYTHON ?=
ARGS ?=
SEEDS ?= 0..200
SCENARIOS ?= 0..100000
JOBS ?= 2

# Many container images set it. Packages are installed uncompiled, so each node and command would compile them anew.
unexport PYTHONDONTWRITEBYTECODE

BIN := $(VENV)/bin
STAMP := $(VENV)/.setup-done
NATIVE_STAMP := $(VENV)/.native-done
PIP := $(BIN)/python -m pip --disable-pip-version-check --quiet
CODE := ledger consensus storage p2p node mbi tests

# The version of the tool that writes requirements.lock; it runs in a throw-away environment.
LOCK_TOOL := uv==0.13.9

# A name on PATH may be a broken shim or an interpreter without venv, so a candidate has to prove itself. Of those that do,
# one that was built with a profile of itself is taken: a node then carries 7 % more. Packages of Linux distributions
# (/usr) are, without saying so in their configuration.
INTERPRETERS := $(or $(PYTHON),python3.12 python3.11 python3)
CANDIDATES := $(or $(PYTHON),$(foreach name,$(INTERPRETERS),$(wildcard $(addsuffix /$(name),$(subst :, ,$(PATH))))))
INTERPRETER_TEST := import sys, venv, ensurepip; sys.exit(not (3, 11) <= sys.version_info[:2] <= (3, 12))
PROFILED_TEST := import sys, sysconfig; \
	sys.exit(sys.prefix != "/usr" and "--enable-optimizations" not in str(sysconfig.get_config_var("CONFIG_ARGS")))
FIND_PYTHON = found=; kind="built without a profile, which is slower"; \
	for candidate in $(CANDIDATES); do \
		"$$candidate" -c '$(INTERPRETER_TEST)' >/dev/null 2>&1 || continue; \
		found=$${found:-$$candidate}; \
		if "$$candidate" -c '$(PROFILED_TEST)'; then found=$$candidate; kind="built with a profile"; break; fi; \
	done; \
	if [ -z "$$found" ]; then \
		echo "setup: none of [$(INTERPRETERS)] is a working Python 3.11 or 3.12 with the venv module." >&2; \
		echo "setup: install one, or name it: make setup PYTHON=/path/to/python3.12" >&2; \
		exit 2; \
	fi

# Optional: everything works without it, at twice the price of a signature.
BUILD_NATIVE = if ! cargo --version >/dev/null 2>&1; then \
		echo "setup: no Rust here, so signatures are checked one by one; see mbi doctor"; \
	elif echo "setup: building native/, once: about half a minute"; \
		cargo build --quiet --release --locked --manifest-path native/Cargo.toml --target-dir $(VENV)/native; then \
		install $(VENV)/native/release/libmbi_signatures.so \
			"$$($(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("platlib"))')/mbi_signatures.abi3.so"; \
	else \
		echo "setup: native/ cannot be built (above), so signatures are checked one by one"; \
	fi

.PHONY: help
help: ## list the tasks
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

.PHONY: setup
setup: $(NATIVE_STAMP) ## create the virtual environment with everything in it

# An environment that already runs a supported Python is kept; anything else is built anew.
$(STAMP): requirements.lock pyproject.toml
	@set -eu; \
	if ! $(BIN)/python -c '$(INTERPRETER_TEST)' >/dev/null 2>&1; then \
		$(FIND_PYTHON); \
		echo "setup: creating $(VENV) with $$("$$found" --version) ($$found, $$kind)"; \
		"$$found" -m venv --clear $(VENV); \
	fi
	@echo "setup: installing the locked dependencies, once: about half a minute"
	@$(PIP) install --no-compile --require-hashes --requirement requirements.lock
	@$(PIP) install --no-deps --no-build-isolation --editable .
	@touch $@

$(NATIVE_STAMP): $(STAMP) native/Cargo.toml native/Cargo.lock native/src/lib.rs
	@$(BUILD_NATIVE)
	@touch $@

# Without native/: a first payment shall not wait for a compiler.
.PHONY: dev
dev: $(STAMP) ## run a throw-away local network until Ctrl-C
	@$(BIN)/mbi dev $(ARGS)

.PHONY: check
check: setup ## format, lint, types, architecture and fast tests
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/pytest -q -m "not slow and not simulation and not cluster" tests/test_*.py tests/unit

.PHONY: format
format: setup ## rewrite the code in the project's format
	$(BIN)/ruff check --fix-only .
	$(BIN)/ruff format .

.PHONY: test
test: setup ## every test: unit, property, contract, simulation, cluster
	$(BIN)/pytest -n 2 --no-loadscope-reorder $(ARGS)

.PHONY: cluster
cluster: setup ## only the tests that run real node processes
	$(BIN)/pytest -m cluster $(ARGS)

.PHONY: compose-test
compose-test: setup ## the compose network on a Docker engine, which must be there
	$(BIN)/pytest -m "docker and not slow" tests/docker $(ARGS)

.PHONY: web-test
web-test: setup ## the explorer in a real browser, the JavaScript client, a generated one; may install Chromium
	MBI=$(BIN)/mbi tests/web/run $(ARGS)

.PHONY: deploy-test
deploy-test: setup ## what takes longer on that engine: Prometheus, load, Kubernetes commands
	$(BIN)/pytest -m "docker and slow" tests/docker $(ARGS)

.PHONY: simulate
simulate: setup ## run simulator seeds: SEEDS=0..2000 JOBS=2; ARGS=--mutants looks for mutants instead
	$(BIN)/python -m tests.simulation --seeds $(SEEDS) --jobs $(JOBS) $(ARGS)

.PHONY: model
model: setup ## explore the model of the voting rules to closure
	$(BIN)/python -m tests.model $(ARGS)

.PHONY: twins
twins: setup ## play twins scenarios: SCENARIOS=0..100000 JOBS=2
	$(BIN)/python -m tests.twins --scenarios $(SCENARIOS) --jobs $(JOBS)

.PHONY: bench
bench: setup ## measure throughput and latency of a network made for it
	$(BIN)/mbi bench run $(ARGS)

.PHONY: pipeline
pipeline: setup ## measure what the ledger costs per transaction without a network
	$(BIN)/python -m tests.pipeline $(ARGS)

.PHONY: lock
lock: ## resolve the dependencies again and rewrite requirements.lock
	@set -eu; $(FIND_PYTHON); \
	scratch=$$(mktemp -d); trap 'rm -rf "$$scratch"' EXIT; \
	"$$found" -m venv "$$scratch"; \
	"$$scratch/bin/python" -m pip --disable-pip-version-check --quiet install $(LOCK_TOOL); \
	"$$scratch/bin/uv" pip compile pyproject.toml --all-extras --upgrade --universal \
		--python-version 3.11 --generate-hashes --no-emit-index-url --no-emit-find-links --no-header --quiet \
		--output-file requirements.lock

.PHONY: clean
clean: ## remove the environment, caches and build products
	rm -rf $(VENV) build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis
	find $(CODE) -type d -name __pycache__ -prune -exec rm -rf {} +
