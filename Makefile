# Everything a fresh machine needs is python3 (3.11 or newer, with venv), make and git; each target sets itself up.
PYTHON ?= $(shell python3 scripts/fastest_python.py 2>/dev/null || echo python3)
BIN := .venv/bin
READY := .venv/.ready
# A drill needs no linters and test tools; where they are installed, it takes that set-up.
DRILLS := $(if $(wildcard $(READY)),$(READY),.venv/.drills)
DOCS := $(if $(wildcard $(READY)),$(READY),.venv/.docs)

# Some machines forbid Python to keep what it has compiled; every start of a node would then take twice as long.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help setup native drill test-unit test test-slow test-all test-browser check format bench bench-full docs clean

help: ## say what there is
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /: /' | sort

.venv/.drills: PACKAGES := -e '.[data,systems]' mypy setuptools
.venv/.docs: PACKAGES := -e '.[docs]'
$(READY): PACKAGES := -e '.[data,dev]'
.venv/.drills .venv/.docs $(READY): pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
	  || { echo "ridethrough needs Python 3.11 or newer; $(PYTHON) is $$($(PYTHON) --version). Try: make PYTHON=python3.12 ..."; exit 2; }
	@$(PYTHON) -c 'import ensurepip' 2>/dev/null \
	  || { echo "$(PYTHON) has no venv; on Debian: apt-get install python3-venv"; exit 2; }
	@echo "setting up .venv (once; a minute or two)"
	@test -x $(BIN)/pip || { echo "with $(PYTHON)"; $(PYTHON) -m venv .venv; }
	@# Without bytecode: most modules are never imported, and the others have theirs made then.
	@$(BIN)/pip install --quiet --disable-pip-version-check --no-compile -c constraints.txt $(PACKAGES)
	@$(BIN)/python -c 'import node.ranking; node.ranking.warm()'
	@touch $@

setup: $(READY) ## make the virtual environment, with all tools
	@# For machines that forbid Python to keep bytecode. The targets of this file allow it, and need no more than they import.
	@$(BIN)/python -W ignore -m compileall -qq -j 0 .venv/lib || true

native: $(READY) ## compile the simulator's hot modules now (2 to 5 minutes); a long campaign does it by itself
	$(BIN)/python -m sim.native build

PROTOCOL ?= raft

drill: $(DRILLS) ## the main job: cut the power of each domain in turn while a model learns, then check everything (PROTOCOL=bft, SCENARIO=tiktok-2026)
	$(BIN)/python scripts/drill.py run $(if $(SCENARIO),$(SCENARIO),--protocol $(PROTOCOL))

# Markers in the test files fix the tiers (see pyproject.toml). TESTS="PATH..." takes only a part of a tier.
# One worker for each core, because real processes have deadlines. A file stays with one worker, which makes its fixtures once.
WORKERS ?= auto
TESTS ?= tests
PYTEST = $(BIN)/pytest -n $(WORKERS) --maxprocesses 8 --dist loadfile -rfEs

test-unit: $(READY) ## the tests that start no process and simulate little (about a minute)
	$(PYTEST) -m "not (process or simulation or slow)" $(TESTS)

test: check ## lint, types, import rules, and all tests except the slow ones (about 8 minutes)
	$(PYTEST) -m "not slow" $(TESTS)

test-slow: $(READY) ## exhaustive searches, the compiled build, the site, incidents, the manual's commands, what needs root or other programs
	$(PYTEST) --no-loadscope-reorder -m slow $(TESTS)

test-all: check ## `test` and `test-slow`
	$(PYTEST) $(TESTS)

test-browser: $(READY) ## only the slow tests that need Chromium (Debian's package chromium)
	$(PYTEST) -m browser tests/browser

check: $(READY) ## ruff, mypy strict, import-linter
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

format: $(READY) ## put the sources in form
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

BENCH_PAGE := docs/reference/benchmarks.md
SECONDS := 5
REPEAT ?= 5

bench: $(DRILLS) ## all benchmarks, beside etcd and PySyncObj where they are installed; says which targets are met (15 to 20 minutes)
	@# Nodes use the compiled modules where there are any. Without a compiler, they run interpreted.
	-$(BIN)/python -m sim.native build
	$(BIN)/python scripts/bench.py apply
	$(BIN)/python scripts/bench.py check
	$(BIN)/python scripts/bench.py targets --seconds $(SECONDS) --repeat $(REPEAT) --page $(BENCH_PAGE)

bench-full: $(DRILLS) ## the same with 60 seconds for each load, and also with 5 and 7 nodes and other sizes (three hours; REPEAT=1: 40 minutes)
	-$(BIN)/python -m sim.native build
	$(BIN)/python scripts/bench.py targets --long --seconds 60 --repeat $(REPEAT) --page $(BENCH_PAGE)

docs: $(DOCS) ## build the documentation as a site with search in build/docs; fails on a broken link
	@rm -rf build/docs
	@$(BIN)/python -m sphinx -c docs/site -d build/docs-cache -E --quiet --fail-on-warning . build/docs
	@echo "open build/docs/index.html in a browser; it needs no network"

clean: ## remove what set-up and runs have left; clusters that are up are ended first
	@find clusters runs -name supervisor.json 2>/dev/null | while read -r state; do \
	  pid=$$(sed -n 's/.*"pid": \([0-9]*\).*/\1/p' "$$state"); \
	  up() { grep -qs 'sim.local.*daemon' "/proc/$$pid/cmdline"; }; \
	  if up; then echo "ending the cluster in $${state%/*}"; kill "$$pid"; fi; \
	  while up; do sleep 0.1; done; \
	done
	-@if [ -x .venv/bin/ridethrough ]; then .venv/bin/ridethrough clean; fi
	rm -rf .venv .cache runs clusters build
