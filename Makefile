# Everything a fresh machine needs is python3 (3.11 or newer, with venv), make and git; each target sets itself up.
PYTHON ?= $(shell python3 scripts/fastest_python.py 2>/dev/null || echo python3)
BIN := .venv/bin
READY := .venv/.ready
# A drill needs no linters and test tools; where they are installed, it takes that set-up.
DRILLS := $(if $(wildcard $(READY)),$(READY),.venv/.drills)
DOCS := $(if $(wildcard $(READY)),$(READY),.venv/.docs)

# Some machines forbid Python to keep what it has compiled; every start of a node would then take twice as long.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help setup native drill test test-all test-browser check format bench bench-full docs clean

help: ## say what there is
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /: /' | sort

.venv/.drills: PACKAGES := -e '.[data]' mypy setuptools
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

# On a slow machine, tests are skipped that would end later than this after the start. Long ones (tests/long.toml) come last.
TEST_SECONDS := 780
END_BY := --end-by $(shell echo $$(($$(date +%s) + $(TEST_SECONDS))))
PYTEST = $(BIN)/pytest -m "not browser and not long and not slow" -rfEs $(END_BY)
PYTEST_LONG = $(BIN)/pytest -m long -rfEs $(END_BY)
# The tests are run in pieces, one target each. Those with real processes have deadlines, and wait for most of their time. So they
# have the higher priority, and two other pieces use what they leave of the processors.
PIECES := test-processes test-simulator test-pure check test-explorer test-drills test-long-compiled test-long-processes test-long-others
LATER := nice -n 19
.PHONY: $(PIECES)

# Which tests are in which piece. What is not named here is in test-simulator or test-pure.
PROCESSES := tests/node/io tests/scripts tests/sim/local tests/sim/probes tests/docs/test_commands.py
PARTITION := $(wildcard tests/scripts/test_partition_*.py)
EXPLORER := tests/sim/explore $(PARTITION)
WHOLE_DRILLS := tests/sim/drill tests/sim/incidents tests/sim/overload
COMPILED := tests/sim/native
ELSEWHERE := $(PROCESSES) $(EXPLORER) $(WHOLE_DRILLS)
LONG_FILES := $(shell sed -n 's/^\["\(.*\)"\]$$/\1/p' tests/long.toml)
without = $(addprefix --ignore ,$(1))

test: $(READY) ## lint, types, import rules, and the tests; on a slow machine without the last ones, to end within 15 minutes
	@echo "nine pieces, three at a time; each shows its output when it is done"
	@$(MAKE) --no-print-directory --jobs=3 --keep-going --output-sync=target END_BY="$(END_BY)" $(PIECES)

test-all: END_BY :=
test-all: test ## the same with all tests, however slow the machine is

test-processes: $(READY)
	$(PYTEST) $(PROCESSES) $(call without,$(PARTITION))

test-explorer: $(READY)
	$(LATER) $(PYTEST) $(EXPLORER)

test-drills: $(READY)
	$(LATER) $(PYTEST) $(WHOLE_DRILLS)

test-simulator: $(READY)
	$(LATER) $(PYTEST) tests/sim $(call without,$(filter tests/sim/%,$(ELSEWHERE)))

test-pure: $(READY)
	$(LATER) $(PYTEST) tests $(call without,tests/sim $(filter-out tests/sim/%,$(ELSEWHERE)))

test-long-compiled: $(READY)
	$(LATER) $(PYTEST_LONG) $(COMPILED)

test-long-processes: $(READY)
	$(PYTEST_LONG) $(filter $(addsuffix %,$(PROCESSES)),$(LONG_FILES))

test-long-others: $(READY)
	$(LATER) $(PYTEST_LONG) $(filter-out $(addsuffix %,$(PROCESSES) $(COMPILED)),$(LONG_FILES))

test-browser: $(READY) ## look at a report in Chromium (Debian's package chromium)
	$(BIN)/pytest -m browser tests/browser

check: $(READY) ## ruff, mypy strict, import-linter
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(LATER) $(BIN)/mypy
	$(LATER) $(BIN)/lint-imports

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
	  up() { grep -qs sim.local.daemon "/proc/$$pid/cmdline"; }; \
	  if up; then echo "ending the cluster in $${state%/*}"; kill "$$pid"; fi; \
	  while up; do sleep 0.1; done; \
	done
	rm -rf .venv .cache runs clusters build
