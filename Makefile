# Development tasks; `make help` lists them. A fresh clone needs Python 3.11 or later, make, and network access to
# install packages.

SHELL := /bin/bash
# Prefer the distribution's Python if it is usable: nodes run on it, and it is an optimized build.
FIT := 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 11))'
PYTHON ?= $(shell /usr/bin/python3 -c $(FIT) 2>/dev/null && echo /usr/bin/python3 || command -v python3.11 || echo python3)
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
# More jobs than cores, because tests with real processes spend much of their time waiting.
JOBS ?= 6

# Many images set this variable, which would make every process in every test recompile the project.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help dev demo unit test test-rest test-all given-tests durations check format docs reference proto sim sim-planted ci-faults faults trial apps qualify guide platforms bench e2e wheel lock archive try-arm clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  make %-11s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# Compat mode installs a path entry instead of an import hook, which would add 10 ms to the start of every process. The
# stamp file skips the installation until its inputs change.
$(STAMP): pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || \
		{ echo "make: $(PYTHON) is missing or older than Python 3.11; install Python 3.11 and set PYTHON=python3.11"; exit 1; }
	@test -x $(BIN)/pip || scripts/make_venv.sh $(PYTHON) $(VENV)
	@echo "installing into $(VENV) ..."
	@$(BIN)/pip install --quiet --disable-pip-version-check --constraint constraints.txt \
		--config-settings editable_mode=compat --editable '.[dev]'
	@touch $@

dev: $(STAMP) ## Create .venv with all development dependencies

demo: $(STAMP) ## Run a demo on a local five-node cluster (KEEP=1 leaves it running)
	@$(BIN)/python -m scripts.demo $(if $(filter-out 0,$(KEEP)),--keep) $(if $(DEMO_PORT),--port $(DEMO_PORT))

# One pytest process for each package: xdist would collect every test in each worker, and relay every result.
UNIT_PACKAGES := $(patsubst tests/%/__init__.py,%,$(wildcard tests/unit/*/__init__.py))

unit: $(STAMP) ## Run the unit tests that are not marked slow (`make unit/manager/raft` runs one directory)
	@$(MAKE) --no-print-directory --jobs $(JOBS) --keep-going --output-sync $(UNIT_PACKAGES)

unit/%: $(STAMP)
	@$(BIN)/python -m pytest -q -m "not slow" tests/$@

# The parts of the suite (tests/support/parts.py) run one after another, each even if an earlier one has failed.
QUICK_PARTS := in-process quick quick-timed
OTHER_PARTS := slow rest rest-timed
PYTEST := $(BIN)/python -m pytest -q --dist loadfile --no-loadscope-reorder
run_parts = $(MAKE) --no-print-directory --jobs 1 --keep-going $(if $(TESTS),given-tests,$(addprefix part/,$(1)))

test: $(STAMP) ## Run the unit tests, the main simulations and an end-to-end test of each capability, or all in TESTS="PATH..."
	+@$(call run_parts,$(QUICK_PARTS))

test-rest: $(STAMP) ## Run the simulations, properties and end-to-end tests that `make test` leaves out
	+@$(call run_parts,$(OTHER_PARTS))

test-all: $(STAMP) ## Run all tests, JOBS=6 at a time (each part's last line lists what its skipped tests need)
	+@$(call run_parts,$(QUICK_PARTS) $(OTHER_PARTS))

e2e: $(STAMP) ## Run all end-to-end tests
	+@$(call run_parts,$(filter-out in-process slow,$(QUICK_PARTS) $(OTHER_PARTS)))

# In-process tests rarely wait, and each further worker would have to collect them all. Timed tests need spare CPU.
WORKERS = -n $(JOBS)
part/in-process part/slow: WORKERS = -n logical --maxprocesses $(JOBS)
part/quick-timed part/rest-timed: WORKERS = -n $$((($(JOBS) + 1) / 2))

part/%: $(STAMP)
	@echo "== tests: $*"
	@$(PYTEST) $(WORKERS) --part $*

given-tests: $(STAMP)
	@$(PYTEST) $(WORKERS) $(TESTS)

durations: $(STAMP) ## Update tests/durations.txt with the durations that the last test runs measured
	@$(BIN)/python -m tests.support.durations

check: $(STAMP) ## Check formatting, lint, types, layering and generated code
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/ruff check --quiet --no-cache .  # import order depends on other files, so the cache can be stale
	@$(BIN)/mypy
	@$(BIN)/python -m pytest -q tests/test_tidy.py
	@$(BIN)/python scripts/gen_proto.py --check

format: $(STAMP) ## Format the code and apply lint fixes
	@$(BIN)/ruff check --fix --quiet . ; $(BIN)/ruff format --quiet .

# The site generator is installed only when it is needed.
$(VENV)/.docs-installed: $(STAMP)
	@$(BIN)/pip install --quiet --disable-pip-version-check --constraint constraints.txt \
		--config-settings editable_mode=compat --editable '.[docs]'
	@touch $@

docs: $(VENV)/.docs-installed ## Build the manual as a searchable website in build/site
	@$(BIN)/python -m scripts.docs.site

reference: $(STAMP) ## Regenerate the generated pages of docs/reference from the source code
	@$(BIN)/python -m scripts.docs.reference

proto: $(STAMP) ## Regenerate the Python stubs from proto/
	@$(BIN)/python scripts/gen_proto.py

sim: $(STAMP) ## Simulate Raft clusters with random seeds (SEED=7 replays one, MINUTES=60), then run the other simulations
	@$(BIN)/python -m scripts.sim --jobs 2 $(if $(SEED),--seed $(SEED) --trace 100) $(if $(MINUTES),--minutes $(MINUTES))
	@$(if $(SEED),:,PYTHONHASHSEED=0 HYPOTHESIS_PROFILE=soak $(BIN)/python -m pytest -q -n 2 tests/sim/test_orchestrator.py \
		tests/sim/test_production.py tests/sim/test_regression_seeds.py tests/properties tests/unit/manager/raft/log)

sim-planted: $(STAMP) ## Inject bugs into Raft one at a time and report which invariant catches each, and how quickly
	@$(BIN)/python -m scripts.sim --planted --jobs 2

ci-faults: $(STAMP) ## Run ROUNDS=10 rounds of fault injection on real managers and check their histories
	@$(BIN)/python -m scripts.faults --rounds $(or $(ROUNDS),10) $(if $(SEED),--seed $(SEED))

faults: $(STAMP) ## Run fault injection for MINUTES=60 (SEED=7 sets the first seed)
	@$(BIN)/python -m scripts.faults --minutes $(or $(MINUTES),60) $(if $(SEED),--seed $(SEED))

trial: $(STAMP) ## As root, run examples/production through releases and failures (EVENTS="drain power-loss" selects some)
	@$(BIN)/python -m scripts.trial $(EVENTS)

apps: $(STAMP) ## As root, compare real applications under Compose and swarmpy (PROJECTS="redis wiki" and EVENTS=reboot select some; PART=deploys, adopt, health, journey or updates tries those instead)
	@$(BIN)/python -m scripts.apps $(PROJECTS) --events $(EVENTS) --sides $(SIDES) $(if $(COMMIT),--commit $(COMMIT)) \
		$(if $(filter-out 0,$(KEEP)),--keep) $(if $(PART),--part $(PART)) --cases $(CASES) $(if $(MINUTES),--minutes $(MINUTES))

qualify: $(STAMP) ## As root, qualify this commit for a release (MINUTES=90, SEED=7, STAGES="upgrade soak events rebuild apps benchmarks figures")
	@$(BIN)/python -m scripts.qualify $(STAGES) $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED)) \
		$(if $(ARCHIVE),--archive $(ARCHIVE)) $(if $(LAST_ARCHIVE),--last-archive $(LAST_ARCHIVE))

guide: $(STAMP) ## As root, run the commands of the whole guide; `make test-all` runs those for one server
	@SWARMPY_WHOLE_GUIDE=1 SWARMPY_REQUIRE=root,apt,conda $(BIN)/python -m pytest -q tests/e2e/test_guide.py

platforms: $(STAMP) ## As root, test the platforms that CI leaves out (PARTS="debian-12 crun-default containerd-2 system-python newest-python user")
	@.ci/platforms $(PARTS)

bench: $(STAMP) ## Run all benchmarks in scripts/bench (lists the packages of missing comparison tools)
	@$(BIN)/python -m scripts.bench

wheel: $(STAMP) ## Build a wheel with a compiled load balancer into dist/, and test it (needs gcc and python3-dev)
	@$(BIN)/python -m scripts.compiled_wheel

lock: $(STAMP) ## Pin the release archive's parts again, after a change of dependencies and before a release
	@$(BIN)/python -m scripts.lock

archive: $(STAMP) ## Build the release archive, with a compiled load balancer, into dist/ (needs gcc and npm)
	@$(BIN)/python -m scripts.archive

try-arm: $(STAMP) ## Run a service on an emulated node from the Arm archive (needs Debian 13's qemu-user)
	@$(BIN)/python -m scripts.try_arm

clean: ## Remove .venv, build output and caches, but not a running demo's state
	@rm -rf $(VENV) build dist *.egg-info .mypy_cache .cache .ruff_cache .pytest_cache .hypothesis
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
