# Norn's commands. `make help` lists them.
#
# Two builds share this tree: the broker (target/) and its simulation (target/sim/, `--cfg madsim`). Each has a target
# directory of its own, so that switching between them rebuilds nothing.

SHELL := /bin/bash
CARGO ?= cargo
SIM   := RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR=target/sim CARGO_PROFILE_DEV_OPT_LEVEL=1 \
         CARGO_PROFILE_RELEASE_LTO=false CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 $(CARGO)
NORN  := target/release/norn
NSIM  := target/sim/release/norn-sim
JOBS  ?= $(shell nproc)
SEEDS ?= 1..2001
COVERED ?= 1..201
MINUTES ?= 5
VENV  := .venv

.PHONY: help
help: ## list the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 16

.PHONY: run build build-sim build-drive
run: build ## build and start a broker on 127.0.0.1:9092 with data in ./norn-data
	exec $(NORN) serve

build: ## build target/release/norn
	NORN_COMMIT=$$(git rev-parse --short=12 HEAD 2>/dev/null) $(CARGO) build --release --locked -p norn

build-sim: ## build target/sim/release/norn-sim
	$(SIM) build --release --locked -p norn-sim

# With a test among the targets, the dependencies have the features of `make unit`, and are not compiled again.
build-drive: ## build target/debug/norn-drive: the simulator's clients over real sockets
	$(CARGO) build --locked --workspace --exclude norn-sim --bin norn-drive --test watchdog

.PHONY: test check fmt clippy unit unit-sim tools blackbox page-test sweep-short corpus
test: ## all that CI does: format, lints, unit, property and black-box tests, a short sweep
	@tests/all.sh

check: ## seconds: does everything compile, in both builds
	$(CARGO) check --locked --workspace --all-targets
	$(SIM) check --locked --workspace --all-targets

fmt: ## format the tree
	$(CARGO) fmt --all

clippy: ## lints of both builds, warnings denied
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
	$(SIM) clippy --locked --workspace --all-targets -- -D warnings

unit: ## unit and property tests of the broker's build
	$(CARGO) test --locked --workspace --exclude norn-sim

unit-sim: ## unit tests of the simulation's build: the crates that touch the world, and the simulator
	$(SIM) test --locked -p norn-env -p norn-log -p norn-quorum -p norn-broker -p norn-sim $(ARGS)

tools: ## install what the tests drive: Python and Java clients, kcat, a browser
	@tests/tools.sh

blackbox: build build-sim build-drive tools ## real clients against real processes
	$(VENV)/bin/python -m pytest -q -p no:cacheprovider -n 3 --dist worksteal --ignore tests/page tests

page-test: build-sim tools ## the page of a simulated run in a real browser
	$(VENV)/bin/python -m pytest -q -p no:cacheprovider tests/page

sweep-short: build-sim ## 100 fixed seeds and 100 derived from the commit
	@tests/sweep-short.sh

corpus: build-sim ## run the tapes that are kept in sim/corpus: does of each come what its file says
	$(NSIM) corpus run --jobs $(JOBS)

.PHONY: tidy ratchet
tidy: ## what the tree promises about itself: dependencies, bans, lengths, documents
	$(CARGO) test --locked -p norn-tidy

ratchet: ## lower the lengths that tests/tidy allows to what the tree needs
	NORN_RATCHET=write $(CARGO) test --locked -p norn-tidy --test tree files_and_functions

.PHONY: cluster chaos chaos-real outages degraded
cluster: build ## start three brokers on this machine as one cluster, until Ctrl-C
	exec python3 cluster/cluster.py run

chaos: build tools ## see a cluster lose its leader and lose nothing else, with the time of each step
	$(VENV)/bin/python cluster/cluster.py story

chaos-real: build build-sim build-drive tools ## the simulator's clients and checkers against real brokers with faults, for MINUTES=5
	python3 cluster/chaos.py --minutes $(MINUTES)

outages: build tools ## how long clients wait when nodes of a cluster start, restart, end and freeze (see BENCHMARKS.md)
	$(VENV)/bin/python cluster/outages.py

degraded: build tools ## what a dead, slow or blackholed peer and a slow or hanging disk cost the rest of a cluster (see BENCHMARKS.md)
	$(VENV)/bin/python cluster/degraded.py

.PHONY: sweep sim-coverage mutants board mutants-quick model-mutants bench fuzz
sweep: build-sim ## sweep SEEDS=A..B (default 1..2001) on all cores, or as many of them as fit into MINUTES=n
	$(NSIM) sweep --seeds $(SEEDS) --jobs $(JOBS) $(if $(filter command line,$(origin MINUTES)),--minutes $(MINUTES))

sim-coverage: ## the lines and functions of the broker that COVERED=1..201 reach, against sim/coverage
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/sim/coverage/instrument.sh $(SIM) build --release --locked -p norn-sim --target-dir target/coverage
	python3 sim/coverage/report.py --seeds $(COVERED) $(RATCHET)

mutants: build-sim ## put each known bug back and find a seed that detects it
	$(NSIM) mutants --jobs $(JOBS)

BOARD := target/mutants
# The searches get what the builds and the controls have left of 55 minutes, or MINUTES.
BEGAN := $(shell date +%s)
LEFT  = $$(( left = 55 - ($$(date +%s) - $(BEGAN)) / 60, left > 20 ? left : 20 ))
board: build-sim ## the odds of finding each known bug as a table, in target/mutants/board.md; an hour
	$(NSIM) mutants --check
	$(BOARD)/bin/norn-sim sweep --seeds 1..301 --twice-one-in 0 --jobs $(JOBS) --json $(BOARD)/controls.json
	$(NSIM) mutants --build $(BOARD)/bin/norn-sim --json $(BOARD)/trials.json --jobs $(JOBS) --controls $(BOARD)/controls.json \
	  --stall-limit 2 --wall-limit 30 --detections 5 --minutes $(if $(filter command line,$(origin MINUTES)),$(MINUTES),$(LEFT)); \
	  code=$$?; $(NSIM) mutants --table $(BOARD)/trials.json > $(BOARD)/board.md && tail -n 1 $(BOARD)/board.md && exit $$code

mutants-quick: build-sim ## see that all known bugs can be put back, and hunt a tenth of them
	$(NSIM) mutants --quick --stall-limit 5 --jobs $(JOBS) $(ARGS)

model-mutants: ## put each known bug of the pure cores back and count the in-memory histories until it is found
	tests/model-mutants.sh core
	tests/model-mutants.sh quorum

FUZZ  ?= frame_decoder
fuzz: ## fuzz FUZZ=frame_decoder|record_batch|log_recovery|config_file (needs cargo-fuzz and nightly)
	$(CARGO) +nightly fuzz run --fuzz-dir fuzz $(FUZZ)

bench: build tools ## throughput and latency of this broker (see BENCHMARKS.md)
	$(VENV)/bin/python bench/bench.py
