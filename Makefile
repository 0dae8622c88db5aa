# Norn's commands. `make help` lists the everyday ones, and `make help-all` lists all.
#
# Two builds share this tree: the broker (target/) and its simulation (target/sim/, `--cfg madsim`). Each has a target
# directory of its own, so that switching between them rebuilds nothing.

SHELL := /bin/bash
CARGO ?= cargo
export CARGO
# With huge pages in its allocator, rustc needs a tenth less time.
export MALLOC_CONF ?= thp:always,metadata_thp:always
# For `norn version`. Only the compiler gets this variable: a broker would take it for an unknown setting.
STAMP := NORN_COMMIT=$(shell git rev-parse --short=12 HEAD 2>/dev/null)
SIM   := RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR=target/sim $(CARGO)
# Commands that select these packages and a test get the same features, and so share their libraries.
BROKER := --locked --workspace --exclude norn-sim
QUICK := target/debug/norn
PORTABLE := $(or $(CARGO_TARGET_DIR),target)/$(shell uname -m)-unknown-linux-gnu/release/norn
# `make seed` uses `dev`, which is incremental, and tests/all.sh uses `checks`. See sim/profiles.toml.
SEED_PROFILE := $(or $(SIM_PROFILE),dev)
SIM_PROFILE ?= release
SIM_OUTPUT := $(patsubst dev,debug,$(SIM_PROFILE))/norn-sim
NSIM  := target/sim/$(SIM_OUTPUT)
# The releases whose binaries the tests of upgrades run: 0.4, the first with tiered storage and mirrors, and 0.6.
TIERED_COMMIT := 1b733355
LEVEL_8_COMMIT := ad00b038
# The newest release. Seeds must reach each function that was added since.
RELEASE_COMMIT := $(LEVEL_8_COMMIT)
# For builds that deploy/package.sh packs: it moves the line tables into a file of their own.
LINE_TABLES := CARGO_PROFILE_RELEASE_DEBUG=line-tables-only
JOBS  ?= $(shell nproc)
SEEDS ?= 10001..12001
COVERED ?= 1..201
MINUTES ?= 5
MB    ?= 2000
VENV  := .venv
PYTEST := $(VENV)/bin/python -m pytest -q -p no:cacheprovider
# The deadlock of `acks=all`, and that of a write that is forwarded to the controller.
DEADLOCKS := propose-in-handler forward-write-blocks

##@ Start
.PHONY: help help-all run seed demo
EVERYDAY := run build cluster test test-sim check fmt seed sweep demo
help: ## list the everyday targets
	@for target in $(EVERYDAY) help-all; do sed -nE "s/^($$target):.*## /  \1\t/p" $(MAKEFILE_LIST); done | expand -t 12

help-all: ## list all targets
	@sed -nE 's/^##@ /\n/p; s/^([a-z-]+):.*## /  \1\t/p' $(MAKEFILE_LIST) | expand -t 18

run: build-quick ## build without optimisation and start a broker on 127.0.0.1:9092, with data in ./norn-data
	@echo 'This build is not optimised. For measurements and production: make build, then target/release/norn serve' >&2
	@echo "Status page: http://127.0.0.1:$${NORN_HTTP_PORT:-9644}/" >&2
	exec $(QUICK) serve

seed: ## build the simulator incrementally, and run SEED=n or TAPE=file; MUTANT=name puts a known bug back
	sim/cargo.sh build --profile $(SEED_PROFILE) --locked
	@sim/seed.sh $(SEED_PROFILE) '$(MUTANT)' $(if $(SEED),--seed '$(SEED)') $(if $(TAPE),--tape '$(TAPE)') $(ARGS)

demo: chart ## put two deadlocks back; see the simulator find, replay, shrink and draw each
	@sim/demo.sh $(DEADLOCKS)

##@ Build
.PHONY: build build-pgo build-quick build-sim chart build-drive build-old build-portable package wheel dist book
build: ## build the fully optimised broker: target/release/norn
	$(STAMP) $(CARGO) build --release --locked -p norn

package: ## build it with line tables, and pack it as a tarball and a .deb in target/package
	$(LINE_TABLES) $(MAKE) build
	deploy/package.sh target/release/norn target/package

build-portable: ## build the fully optimised broker for glibc 2.28: target/ARCH-unknown-linux-gnu/release/norn
	$(STAMP) deploy/release/build.sh

wheel: build-portable ## pack the portable build and the pytest plugin as the wheel norn-broker in target/wheels
	deploy/release/wheel.sh $(PORTABLE) target/wheels

dist: build-portable ## pack the portable build as the wheel, a tarball and a .deb in an emptied target/dist
	rm -rf target/dist
	deploy/release/wheel.sh $(PORTABLE) target/dist
	deploy/package.sh $(PORTABLE) target/dist

build-pgo: tools kafka-libs ## build the broker with profile-guided optimisation: target/pgo/norn
	$(LINE_TABLES) $(STAMP) $(VENV)/bin/python tests/bench/pgo.py --kafka target/kafka

book: ## build the manual as a site with search in target/book, and check its links
	@docs/book/build.sh

build-quick: ## build the broker without optimisation: target/debug/norn
	$(STAMP) $(CARGO) build $(BROKER) --bin norn --test watchdog

build-sim: ## build the simulator: target/sim/release/norn-sim
	sim/cargo.sh build --profile $(SIM_PROFILE) --locked
	@! command -v npm > /dev/null || sim/chart.sh || echo 'The simulator is built, but writes no pages until `make chart` succeeds.' >&2

chart: ## install the chart library of the simulator's pages, with npm
	@sim/chart.sh

build-drive: ## build the simulator's clients for real brokers: target/debug/norn-drive
	$(STAMP) $(CARGO) build $(BROKER) --bin norn-drive --test watchdog

build-old: ## build earlier releases from git's history, for the tests of upgrades
	set -e; for commit in $(TIERED_COMMIT) $(LEVEL_8_COMMIT); do old=target/old-$$commit; \
	  test -f $$old/source/Cargo.toml || { rm -rf $$old/source && mkdir -p $$old && \
	    git archive --prefix=part/ $$commit | tar -x -C $$old && mv $$old/part $$old/source; }; \
	  (cd $$old/source && NORN_COMMIT=$$commit CARGO_TARGET_DIR=.. $(CARGO) build --locked -p norn --bin norn); \
	done

##@ Test
.PHONY: test test-sim test-ci test-all race-test kafka-tools-test check check-macos wheel-test fmt clippy lint-standalone lint-docs lint-python deny unit unit-sim tools blackbox-full kafka-libs mirror-test monitoring-test recipes-test minio-test image-test examples-test sweep-short corpus deadlocks
test: ## run the Rust tests, with a cluster of real processes; needs only what the build needs
	@tests/all.sh test

test-sim: ## run the simulator's tests, 52 seeds and the quick regression tapes; needs only what the build needs
	@tests/all.sh test-sim

test-ci: ## run the other checks that every change must pass: lints, the manual, real Kafka clients
	@tests/all.sh test-ci

test-all: ## run these three, then fresh seeds, all known bugs, coverage and long runs with real brokers (hours)
	$(MAKE) test
	$(MAKE) test-sim
	$(MAKE) test-ci
	NORN_TEST_SIZE=full NORN_SEED=$$(date +%s)000 $(MAKE) unit unit-sim SIM_PROFILE=checks
	$(MAKE) demo
	$(MAKE) sweep-short
	$(MAKE) blackbox-full
	$(MAKE) kafka-tools-test
	$(MAKE) mirror-test
	$(MAKE) monitoring-test
	$(MAKE) recipes-test
	$(MAKE) minio-test
	$(MAKE) image-test
	$(MAKE) wheel-test
	$(MAKE) examples-test
	$(MAKE) chaos-real
	$(MAKE) model-mutants
	$(MAKE) sim-coverage
	$(MAKE) mutants

check: ## type-check the broker and the simulator
	$(CARGO) check --locked --workspace --all-targets
	$(SIM) check --locked --workspace --all-targets

check-macos: ## type-check the broker for macOS on ARM (needs: rustup target add aarch64-apple-darwin)
	tests/scripts/check-macos.sh

fmt: ## format the Rust code
	$(CARGO) fmt --all
	$(CARGO) fmt --manifest-path tests/races/Cargo.toml

clippy: ## run clippy on the broker and the simulator
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
	$(SIM) clippy --locked --workspace --all-targets -- -D warnings

lint-standalone: ## run clippy on the fuzz targets and on sim/build.rs
	set -o pipefail; $(STAMP) $(CARGO) build $(BROKER) --lib --tests --message-format json-render-diagnostics | tests/scripts/lint-standalone.sh

lint-docs: ## build the libraries' documentation in target/lint-docs, and fail on a warning
	RUSTDOC=$(CURDIR)/tests/scripts/rustdoc.sh $(STAMP) $(CARGO) test $(BROKER) --doc --no-fail-fast

deny: ## check the dependencies' advisories and licences; ARGS=licenses skips the download of advisories
	program=$$(tests/scripts/install-tool.sh cargo-deny 0.22.3 --debug) && "$$program" --locked check $(or $(ARGS),advisories licenses)

lint-python: tools ## run ruff and mypy
	tests/scripts/lint-python.sh

unit: ## run the unit and property tests
	$(STAMP) $(CARGO) test $(BROKER) $(ARGS)

unit-sim: ## run the unit tests in the simulator's build
	sim/cargo.sh test --profile $(SIM_PROFILE) --locked $(ARGS)

RACES := --locked --manifest-path tests/races/Cargo.toml --target-dir target/races
race-test: ## check the hand-written queues of partitions for races between threads, with loom
	RUSTC_WORKSPACE_WRAPPER=clippy-driver $(CARGO) run $(RACES)

tools: ## install the test tools: Kafka clients, Python linters, a browser, the chart library
	@tests/scripts/tools.sh

blackbox-full: build build-sim build-drive build-old tools ## run the black-box tests at full size, and upgrade from earlier releases
	export NORN_TEST_FULL=1 PYTEST_ADDOPTS="-o faulthandler_timeout=3600" \
	  NORN_TEST_TIERED_BINARY=$(CURDIR)/target/old-$(TIERED_COMMIT)/debug/norn \
	  NORN_TEST_LEVEL_8_BINARY=$(CURDIR)/target/old-$(LEVEL_8_COMMIT)/debug/norn; \
	$(PYTEST) -n 3 --dist worksteal -m "not timed" --ignore tests/page tests && $(PYTEST) -m timed --ignore tests/page tests

COPY_JARS := mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
kafka-libs: ## download the jars of Apache Kafka into target/kafka (needs Maven)
	$(COPY_JARS) -f tests/kafka/pom.xml -DoutputDirectory=$(CURDIR)/target/kafka

kafka-tools-test: build-quick tools kafka-libs ## run the tests that use Apache Kafka's own command-line tools
	KAFKA_LIBS=$(CURDIR)/target/kafka NORN_TEST_BINARY=$(CURDIR)/$(QUICK) \
	  $(PYTEST) -m kafka_tools --ignore tests/blackbox/mirrors/test_mirror_kafka.py tests/blackbox

mirror-test: build-quick tools kafka-libs ## move from Apache Kafka 4.3 and 2.8, and fail over with running Java consumers
	$(COPY_JARS) -f tests/kafka/pom-2.8.xml -DoutputDirectory=$(CURDIR)/target/kafka-2.8
	KAFKA_LIBS=$(CURDIR)/target/kafka OLD_KAFKA_LIBS=$(CURDIR)/target/kafka-2.8 NORN_TEST_FULL=1 NORN_TEST_BINARY=$(CURDIR)/$(QUICK) \
	  $(PYTEST) $(addprefix tests/blackbox/mirrors/,test_mirror_kafka.py test_mirror_old_kafka.py test_mirror_running_consumers.py)

monitoring-test: build-quick tools ## let Debian's Prometheus scrape three nodes, and check the dashboard and the alerts
	program=$$(tests/scripts/prometheus.sh target/prometheus) && \
	  PROMETHEUS=$$program NORN_TEST_BINARY=$(CURDIR)/$(QUICK) $(PYTEST) tests/blackbox/operations/test_monitoring.py

recipes-test: build-quick tools ## run the manual's recipes for Connect, Flink, Spring, Streams and Apicurio while nodes are killed (needs PostgreSQL)
	rm -rf target/recipes
	set -e; for recipe in apicurio connect flink spring streams; do \
	  $(COPY_JARS) -f tests/recipes/$$recipe/pom.xml -DoutputDirectory=$(CURDIR)/target/recipes/$$recipe; \
	done
	tar -xzf target/recipes/apicurio/*.tar.gz -C target/recipes/apicurio
	RECIPE_LIBS=$(CURDIR)/target/recipes NORN_TEST_BINARY=$(CURDIR)/$(QUICK) $(PYTEST) tests/blackbox/operations/test_recipes.py

minio-test: build tools ## read and restore a tiered topic of MB=2000 from MinIO, while nodes and the store are killed
	program=$$(tests/scripts/minio.sh target/minio) && MINIO=$$program NORN_TEST_TIERED_MB=$(MB) $(PYTEST) tests/blackbox/storage/test_tier_s3*.py

image-test: build-quick tools ## build the image, and run it with podman and Testcontainers (needs Go, and root or sudo)
	tests/image/run.sh $(QUICK) $(ARGS)

wheel-test: wheel ## install the wheel in an empty virtual environment, and run the manual's pytest example
	tests/release/wheel.sh target/wheels/*.whl

examples-test: build tools ## check that seeds of `norn dev` expose five mistakes, and pass their corrections (needs Go)
	$(VENV)/bin/python docs/examples/check.py $(ARGS)

sweep-short: build-sim ## run 100 fixed seeds and 100 that depend on the commit
	@tests/scripts/sweep-short.sh

corpus: build-sim ## replay the regression tapes in sim/corpus
	$(NSIM) corpus run --jobs $(JOBS)

deadlocks: ## put the two deadlocks of `make demo` back, and check that a seed finds each
	sim/cargo.sh build --profile $(SIM_PROFILE) --locked
	$(NSIM) mutants --lean --profile $(SIM_PROFILE) --stall-limit 3 --jobs $(JOBS) $(DEADLOCKS) $(ARGS)

.PHONY: tidy reference
tidy: ## check crate dependencies, banned calls and file lengths
	$(STAMP) $(CARGO) test $(BROKER) --test tree

reference: build-quick tools ## regenerate the pages of settings, APIs and metrics in docs/reference
	NORN_TEST_BINARY=$(CURDIR)/$(QUICK) PYTHONPATH=tests/cluster $(VENV)/bin/python tests/blackbox/support/reference.py

##@ Real clusters on this machine
.PHONY: cluster chaos-real outages degraded
cluster: build ## start three brokers as one cluster, until Ctrl-C; SECURE=1 adds TLS, logins and ACLs
	exec python3 $(if $(filter-out 0,$(SECURE)),tests/cluster/secured.py,tests/cluster/cluster.py run)

chaos-real: build build-sim build-drive tools ## inject faults into real brokers and check what clients saw, for MINUTES=5
	python3 tests/cluster/chaos.py --minutes $(MINUTES)

outages: build tools ## measure how long clients wait when nodes start, restart, die and freeze
	$(VENV)/bin/python tests/cluster/outages.py

degraded: build tools ## measure the cost of a dead or slow peer and of a slow disk
	$(VENV)/bin/python tests/cluster/degraded.py

##@ Simulation, fuzzing and benchmarks
.PHONY: sweep sim-coverage mutants board mutants-quick mutants-random fences model-mutants bench bench-all bench-volumes fuzz
sweep: build-sim ## run the seeds SEEDS=10001..12001, or as many as fit into MINUTES=n
	$(NSIM) sweep --seeds $(SEEDS) --jobs $(JOBS) $(if $(filter command line,$(origin MINUTES)),--minutes $(MINUTES))

sim-coverage: ## measure which lines the seeds COVERED=1..201 reach, and name the functions that none does; fails for those newer than SINCE=commit
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/sim/coverage/instrument.sh $(SIM) build --config sim/profiles.toml --profile $(SIM_PROFILE) --locked -p norn-sim \
	  --target-dir target/coverage
	python3 sim/coverage/report.py --simulator target/coverage/$(SIM_OUTPUT) --seeds $(COVERED) --since $(or $(SINCE),$(RELEASE_COMMIT))

mutants: build-sim ## put each known bug back, find a seed that detects it, and check the tapes that are kept for one
	$(NSIM) mutants --profile $(SIM_PROFILE) --update --jobs $(JOBS) $(ARGS)
	$(NSIM) corpus run --mutants --profile $(SIM_PROFILE) --jobs $(JOBS)

BOARD := target/mutants
board: build-sim ## count the seeds that detect each known bug: target/mutants/board.md (hours, or MINUTES=n)
	$(NSIM) mutants --profile $(SIM_PROFILE) --check
	$(BOARD)/bin/norn-sim sweep --seeds 1..301 --twice-one-in 0 --jobs $(JOBS) --json $(BOARD)/controls.json
	$(NSIM) mutants --build $(BOARD)/bin/norn-sim --json $(BOARD)/trials.json --jobs $(JOBS) --controls $(BOARD)/controls.json \
	  --stall-limit 2 --wall-limit 30 --first-seed 1 --update $(if $(filter command line,$(origin MINUTES)),--detections 5 --minutes $(MINUTES)); \
	  code=$$?; $(NSIM) mutants --table $(BOARD)/trials.json > $(BOARD)/board.md && tail -n 1 $(BOARD)/board.md && exit $$code

mutants-quick: build-sim ## compile all known bugs, and search for a tenth of them
	$(NSIM) mutants --profile $(SIM_PROFILE) --quick --stall-limit 5 --jobs $(JOBS) $(ARGS)

mutants-random: build-sim ## draw 100 bugs at random, and report which lines the seeds guard: target/mutants/random/draw-1.md
	$(NSIM) mutants --profile $(SIM_PROFILE) --random 100 --jobs $(JOBS) $(ARGS)

fences: build-sim ## remove each check of an epoch, term or generation, and report which the seeds guard: target/mutants/random/fences.md (hours)
	$(NSIM) mutants --profile $(SIM_PROFILE) --fences --budget 1000 --first-seed $(firstword $(subst .., ,$(SEEDS))) --jobs $(JOBS) $(ARGS)

model-mutants: ## put known bugs into the state machines, and check that their model tests fail
	tests/scripts/model-mutants.sh core
	tests/scripts/model-mutants.sh quorum

FUZZ  ?= $(basename $(notdir $(wildcard fuzz/fuzz_targets/*.rs)))
SECONDS_EACH ?= 60
fuzz: ## run each fuzz target, or FUZZ=name, for SECONDS_EACH=60; ARGS go to `cargo fuzz run` (needs cargo-fuzz and nightly)
	failed=; for target in $(FUZZ); do \
	  $(CARGO) +nightly fuzz run --fuzz-dir fuzz $(ARGS) $$target -- -max_total_time=$(SECONDS_EACH) || failed+=" $$target"; \
	done; [[ -z $$failed ]] || { echo "These fuzz targets failed:$$failed" >&2; exit 1; }

bench: build tools ## measure throughput and latency
	$(VENV)/bin/python tests/bench/bench.py

bench-all: build tools kafka-libs ## run the main benchmarks beside Kafka: target/bench/report.md (half an hour; needs what bench-volumes needs)
	$(VENV)/bin/python tests/bench/all.py $(ARGS)

bench-volumes: build tools kafka-libs ## compare with Kafka on emulated cloud volumes (needs root or sudo, xfsprogs and libfuse3-dev)
	$$([ "$$(id -u)" = 0 ] || echo sudo) $(VENV)/bin/python -B tests/bench/volumes.py $(ARGS)
