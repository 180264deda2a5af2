# Everything a fresh machine needs is python3 (3.15 or newer, with venv), make and git; each target sets itself up.
PYTHON ?= $(shell python3 scripts/fastest_python.py 2>/dev/null || echo python3)
BIN := .venv/bin
READY := .venv/.ready
# These three jobs install only what they need. Where everything is installed, they take that set-up.
DRILLS := $(if $(wildcard $(READY)),$(READY),.venv/.drills)
DOCS := $(if $(wildcard $(READY)),$(READY),.venv/.docs)
QUICK_TESTS := $(if $(wildcard $(READY)),$(READY),.venv/.tests)

# The targets need the project installed as a link to this folder. If pip has removed that link, or a copy or the remains of
# one would hide it, the set-up is done again.
SITE := .venv/lib/python*/site-packages
COPIES := $(addprefix $(SITE)/,consensus node ridethrough sim)
ifneq ($(wildcard $(COPIES)),)
  REPAIR := repair
else ifeq ($(wildcard $(SITE)/__editable__.ridethrough-*),)
  REPAIR := repair
endif

# Some machines forbid Python to keep what it has compiled; every start of a node would then take twice as long.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: repair help setup native wheel drill test-unit test test-medium test-slow test-all test-browser check format bench bench-page bench-sickness bench-full docs clean

help: ## say what there is
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /: /' | sort

.venv/.drills: PACKAGES := -e '.[baselines,data,systems]' mypy setuptools
.venv/.docs: PACKAGES := -e '.[docs]'
.venv/.tests: PACKAGES := -e '.[test]'
# The model compiles on one core, so mypy fills its cache on another. `check` reports what it has found.
.venv/.tests: MEANWHILE := $(BIN)/mypy --num-workers 2 >/dev/null 2>&1;
$(READY): PACKAGES := -e '.[data,dev]'
.venv/.drills .venv/.docs .venv/.tests $(READY): pyproject.toml constraints.txt $(wildcard .venv/pyvenv.cfg) $(REPAIR)
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' \
	  || { echo "ridethrough needs Python 3.15 or newer; $(PYTHON) is $$($(PYTHON) --version). Try: make PYTHON=python3.15 ..."; exit 2; }
	@$(PYTHON) -c 'import ensurepip' 2>/dev/null \
	  || { echo "$(PYTHON) has no venv; on Debian: apt-get install python3-venv"; exit 2; }
	@echo "setting up .venv (once; a minute or two)"
	@# An environment in which two Pythons were set up, one over the other, cannot load its modules.
	@$(BIN)/python -c 'import ctypes, pip, ssl' 2>/dev/null || { echo "with $(PYTHON)"; $(PYTHON) -m venv --clear .venv; }
	@# Without bytecode: most modules are never imported, and the others have theirs made then.
	@$(BIN)/pip install --quiet --disable-pip-version-check --no-compile -c constraints.txt $(PACKAGES)
	@# pip removes only the files that it has installed, and Python would take a folder with caches for the package.
	@for copy in $(COPIES); do test -e "$$copy/__init__.py" || rm -rf "$$copy"; done
	@$(BIN)/python -c 'import node.ranking; node.ranking.warm()' & compiling=$$!; $(MEANWHILE) wait $$compiling
	@touch $@

setup: $(READY) ## make the virtual environment, with all tools
	@# For machines that forbid Python to keep bytecode. The targets of this file allow it, and need no more than they import.
	@$(BIN)/python -W ignore -m compileall -qq -j 0 .venv/lib || true

native: $(READY) ## compile the simulator's hot modules now (3 to 7 minutes); a long campaign does it by itself
	$(BIN)/python -m sim.native build

wheel: $(DRILLS) ## build a wheel in dist/ whose nodes and campaigns run compiled, for this Python and platform (4 to 8 minutes)
	$(BIN)/python -m sim.native wheel dist

PROTOCOL ?= raft

drill: $(DRILLS) ## cut the power of each domain in turn while a model learns, then check everything (PROTOCOL=bft, SCENARIO=tiktok-2026)
	$(BIN)/python scripts/drill.py run $(if $(SCENARIO),$(SCENARIO),--protocol $(PROTOCOL))

# Markers in the test files fix the tiers (see pyproject.toml). TESTS="PATH..." takes only a part of a tier.
# One worker for each core, because real processes have deadlines. A file stays with one worker, which makes its fixtures once.
WORKERS ?= auto
TESTS ?= tests
SLOWEST ?= 10
DISTRIBUTION ?= loadfile
PYTEST = $(BIN)/pytest -n $(WORKERS) --maxprocesses 8 --dist $(DISTRIBUTION) -rfEs --slowest $(SLOWEST)
# For the tiers whose tests take seconds: a test that hangs fails, and shows where each of its threads is.
NO_HANGING := -o faulthandler_timeout=300 -o faulthandler_exit_on_timeout=true

test-unit: $(QUICK_TESTS) ## the part of `test` that starts no process and simulates little
	$(PYTEST) $(NO_HANGING) --quick -m "not (end_to_end or simulation)" $(TESTS)

test: check ## lint, types, the quick tests, a real cluster that loses a domain, and short campaigns (a few minutes)
	@echo "running the quick tests; collecting them takes up to half a minute"
	$(PYTEST) $(NO_HANGING) --no-loadscope-reorder --quick $(TESTS)

test-medium: $(READY) ## the tests with processes, and others of up to ten seconds that `test` leaves out; CI always runs them
	$(PYTEST) $(NO_HANGING) -m "(process or medium) and not slow" $(TESTS)

test-slow: $(READY) ## exhaustive searches, the compiled build, the site, incidents, the manual's commands, what needs root or other programs
	$(PYTEST) --no-loadscope-reorder -m slow $(TESTS)

test-all: $(READY) check ## `test`, `test-medium` and `test-slow`
	$(PYTEST) $(TESTS)

test-browser: $(READY) ## only the slow tests that need Chromium (Debian's package chromium)
	$(PYTEST) -m browser tests/browser

check: $(QUICK_TESTS) ## ruff, mypy strict, import-linter
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy --num-workers 2
	$(BIN)/lint-imports

format: $(QUICK_TESTS) ## put the sources in form
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

BENCH := $(BIN)/python scripts/bench.py
TOOLS := $(BIN)/python -m tests.tools
# These benchmarks are only for this project, and so are no commands of `ridethrough bench`.
BENCH_TOOLS := targets apply check
BENCH_RESULTS := runs/bench$(if $(QUICK),-quick)
BENCH_PAGE := $(if $(QUICK),$(BENCH_RESULTS)/reference,docs/reference)/benchmarks.md
# Each of these commands writes its own section of the page.
BENCH_PARTS := learn targets serve protocols
# SECONDS for each load, and REPEAT, are for `targets` only.
SECONDS := $(if $(QUICK),1,3)
OPTIONS_targets = --seconds $(SECONDS) --repeat $(or $(REPEAT),$(if $(QUICK),1,4))
OPTIONS_check := --operations 200000 --budget 2
ifdef QUICK
OPTIONS_learn := --users 3000 --items 1000 --batch 256 --seconds 0.5 --repeat 1
OPTIONS_serve := --items 1000 --rate 200 --seconds 0.2 --repeat 1
OPTIONS_protocols := --seconds 1 --repeat 1
OPTIONS_apply := --interactions 10000
OPTIONS_check := --operations 10000 --budget 0.1
endif
# A part that fails does not keep the others from running; `report` names it at the end.
part = echo "== $(1), from $$(date +%T)"; $(if $(filter $(1),$(BENCH_TOOLS)),$(TOOLS),$(BENCH)) $(1) $(2) || failed="$$failed $(1)";
report = test -z "$$failed" || { echo "these parts failed:$$failed"; exit 1; }

bench: $(DRILLS) ## all benchmarks, beside etcd, NATS and PySyncObj where they are installed (about 40 minutes; QUICK=1: a trial of 5 minutes)
	@echo "This takes $(if $(QUICK),about 5 minutes,about 40 minutes after compiling (once: 3 to 7 minutes)). Keep the machine idle."
	@echo "The figures go to $(BENCH_PAGE), the raw results to $(BENCH_RESULTS)."
	@mkdir -p $(BENCH_RESULTS) $(if $(QUICK),$(BENCH_RESULTS)/reference $(BENCH_RESULTS)/images)
	@# Nodes use the compiled modules where there are any. Without a compiler, they run interpreted.
	-$(if $(QUICK),,$(BIN)/python -m sim.native build)
	@failed=; \
	$(foreach name,$(BENCH_PARTS),$(call part,$(name),$(OPTIONS_$(name)) --page $(BENCH_PAGE) --out $(BENCH_RESULTS)/$(name).json)) \
	$(foreach name,apply check,$(call part,$(name),$(OPTIONS_$(name)))) \
	$(report)

bench-page: $(DRILLS) ## write the page of the benchmarks again from the raw results, without measuring
	@failed=; $(foreach name,$(BENCH_PARTS),$(call part,$(name),--page $(BENCH_PAGE) --from $(BENCH_RESULTS)/$(name).json)) $(report)

bench-sickness: $(DRILLS) ## the table of sick domains beside a dead one, with etcd if it is installed (about 10 minutes; as root)
	$(BENCH) sickness --page docs/reference/benchmarks.md

bench-full: $(DRILLS) ## `targets` with 60 seconds for each load, and also with 5 and 7 nodes and small values (four hours; REPEAT=1: 50 minutes)
	@mkdir -p $(BENCH_RESULTS)
	-$(BIN)/python -m sim.native build
	$(TOOLS) targets --long --seconds 60 --repeat $(or $(REPEAT),5) --page $(BENCH_PAGE) --out $(BENCH_RESULTS)/targets.json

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
	rm -rf .venv .cache runs clusters build dist
