# One word a job, the same at home and in CI. `make demo` and `make test` do everything from a bare clone.
VENV    := .venv
PY      := $(VENV)/bin/python
RUN     := $(VENV)/.run
DEV     := $(VENV)/.dev
TYPES   := .build/types/esb_plugins
PYTEST   = $(PY) -m pytest --continue-on-collection-errors $(PYTEST_ARGS) $(PROGRESS)
PROCESSES := 3
SPREAD   = -q --processes $(PROCESSES)
DEV_LOCK := .ci/requirements-dev.lock
PACKAGES  = $$(.ci/python) tests/support/servers/catalog.py

# Without bytecode every process of the tests would compile esb and its libraries again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo demo-rabbit test test-page test-slow test-servers test-all test-rest test-rabbitmq-4 test-newest-python
.PHONY: test-odbc test-engine test-lowest servers server-packages check lint layout types rules fix bench docs docs-adapters site
.PHONY: docs-pictures
.PHONY: test-shipping soak soak-tests soak-versions soak-rabbitmq-4 wheel wheelhouse sbom lock clean

demo: $(RUN)
	@$(PY) examples/demo/demo.py $(if $(KEEP),--keep)

demo-rabbit: $(RUN)
	.ci/packages rabbitmq-server
	@$(PY) examples/demo/demo.py --rabbit $(if $(KEEP),--keep)

# Python alone: no root, no server. OF names folders or files of tests, and adds their slow tests.
# PYTEST_ARGS has further options of pytest, here and in all targets that run it.
test: TIERS = quick $(if $(OF),slow)
test: $(DEV)
	$(PYTEST) $(SPREAD) $(TIERS:%=--tier %) $(OF)

# The commands and examples of one page of the manual, and the rules for all pages: PAGE=docs/tasks/dates.md.
test-page: $(DEV)
	$(PYTEST) $(SPREAD) --page=$(or $(PAGE),$(error name the page: make test-page PAGE=docs/...))

# The engine needs no feature: with this path no process can import one.
test-engine: TIERS := quick slow
test-engine: OF := tests/engine
test-engine: $(DEV)
	PYTHONPATH=$(CURDIR)/tests/support/without_features $(PYTEST) $(SPREAD) $(TIERS:%=--tier %) $(OF)

test-slow: $(DEV)
	$(PYTEST) $(SPREAD) --tier slow $(OF)

# All servers that are installed, or NEEDS="postgres mariadb". The names: tests/support/servers/catalog.py.
test-servers: $(DEV)
	@$(PACKAGES) $(NEEDS) >/dev/null
	$(PYTEST) $(SPREAD) --tier server $(if $(NEEDS),-m "$(subst $() , or ,$(strip $(NEEDS)))")

# The jobs at a server of your own, in tables that the tests create and remove. ODBC_PASSWORD has the password.
test-odbc: export ESB_TEST_ODBC = $(value ADDRESS)
test-odbc: $(DEV)
	$(if $(value ADDRESS),,$(error name the server: make test-odbc ADDRESS='odbc:DSN=erp;UID=esb'))
	$(PYTEST) -v --tb=short tests/plugins/adapters/sql/test_odbc_jobs.py -k own_server

test-all: servers
	$(MAKE) --no-print-directory test
	$(MAKE) --no-print-directory test-rest
	$(MAKE) --no-print-directory test-rabbitmq-4

# In one run, because the tests with servers mostly wait while the slow ones compute.
test-rest: PROCESSES := 4
test-rest: $(DEV)
	$(PYTEST) $(SPREAD) --tier slow --tier server $(OF)

# Without the crash runs, which `make soak-rabbitmq-4` has.
# These tests mostly wait, and one process needs the fewest brokers.
test-rabbitmq-4: OF := tests/plugins tests/admin tests/features/cluster/rabbitmq tests/features/cluster/nodes
test-rabbitmq-4: PROCESSES := 1
test-rabbitmq-4: $(DEV)
	.ci/rabbitmq-4 $(PYTEST) $(SPREAD) -m rabbitmq $(OF) --ignore-glob '*_crash.py'

# Not $(MAKE), with which `make --dry-run` would install that Python.
test-newest-python: GOALS := test
test-newest-python:
	.ci/newest-python make --no-print-directory $(GOALS) VENV=.build/newest-venv \
		PROGRESS="$(call progress_of,newest-python)"

# With the lowest versions of the libraries that pyproject.toml allows.
test-lowest: OF := tests/plugins/adapters tests/plugins/formats
test-lowest:
	$(MAKE) --no-print-directory test TIERS=quick OF="$(OF)" VENV=.build/lowest-venv DEV_LOCK=.ci/requirements-lowest.lock \
		PROGRESS="$(call progress_of,lowest)"

# The unit, the image and the Compose file under real systemd and Docker. KEEP=FOLDER keeps the system for the next run.
test-shipping: AS_ROOT = $(if $(filter 0,$(shell id -u)),,sudo)
test-shipping: $(RUN)
	.ci/packages mmdebstrap debian-archive-keyring systemd-container
	$(AS_ROOT) tests/shipping/run $(if $(KEEP),--keep $(KEEP)) $(PY) $(PYTEST_ARGS) $(notdir $(OF))

# The only step of `make servers` that needs root.
server-packages:
	packages=$$($(PACKAGES) $(NEEDS)) && .ci/packages $$packages

# The servers that Debian does not have go into .build/servers.
servers: server-packages $(DEV)
	.ci/download $$($(PACKAGES) --downloads $(NEEDS))

# Reports the faults of all four parts.
check: $(DEV)
	@$(MAKE) --no-print-directory --keep-going lint layout types rules

lint: $(DEV)
	$(VENV)/bin/ruff check .

layout: $(DEV)
	$(VENV)/bin/ruff format --check .

types: $(DEV) $(TYPES)
	MYPYPATH=.build/types:docs $(VENV)/bin/mypy

rules: $(DEV)
	$(PYTEST) -q --durations-min=10 tests/repository

fix: $(DEV)
	$(VENV)/bin/ruff check --fix .
	$(VENV)/bin/ruff format .

bench: $(DEV)
	.ci/packages nginx-light rabbitmq-server openssl socat postgresql mariadb-server openssh-server vsftpd dovecot-imapd
	$(PY) benchmarks/expressions.py
	$(PY) benchmarks/onebox.py
	$(PY) benchmarks/onebox.py --variants jwt,limits,encrypt
	$(PY) benchmarks/lookup.py --seconds 5
	$(PY) benchmarks/page.py
	$(PY) benchmarks/search.py
	$(PY) benchmarks/tested.py
	$(PY) benchmarks/workers.py
	$(PY) benchmarks/cluster.py
	$(PY) benchmarks/amqp.py
	$(PY) benchmarks/adapters.py
	$(PY) benchmarks/change.py
	$(PY) benchmarks/reloads.py
	$(PY) benchmarks/partners.py
	$(PY) benchmarks/decisions.py
	$(PY) benchmarks/new_map.py
	$(PY) benchmarks/rounds.py
	$(PY) benchmarks/many_routes.py
	$(PY) benchmarks/steps.py
	$(PY) benchmarks/append.py
	$(PY) benchmarks/large_bodies.py
	$(PY) benchmarks/peers/everyday.py

docs: $(DEV)
	$(PY) docs/generators/keys.py docs/reference
	$(PY) docs/generators/commands.py docs/reference/commands.md
	$(PY) docs/generators/plugin_pages.py docs/reference/plugins

# Takes minutes, because it runs `esb plugin check` on each adapter and format.
docs-adapters: $(DEV)
	PYTHONPATH=tests $(PY) -m support.adapter_overview

# The manual's pictures of the web page. It needs Chromium: `make servers NEEDS=chromium`.
docs-pictures: TO := docs
docs-pictures: $(DEV)
	PYTHONPATH=tests $(PY) -m support.manual_pictures $(TO)

# The manual as a static site with search. Fails on a dead link.
site: $(DEV)
	$(PY) docs/site/build.py docs .build/site

# All that CI leaves out. Each part also runs alone. RESUME=1 leaves out the tests that have passed since the last start.
progress_of = --passed=.build/soak/$(1) $(if $(RESUME),--resume)

soak:
	$(if $(RESUME),,rm -rf .build/soak)
	@$(MAKE) --no-print-directory --keep-going soak-tests soak-versions soak-rabbitmq-4 test-shipping

soak-tests: PROCESSES := 3
soak-tests: PROGRESS = $(call progress_of,tests)
soak-tests: servers
	.ci/packages openssl
	.ci/download keycloak tryton
	$(PYTEST) $(SPREAD) --tier soak --timeout=0 $(OF)

# CI repeats this part while the lock files are not those that have passed it.
soak-versions:
	@$(MAKE) --no-print-directory --keep-going test-newest-python test-lowest
	sha256sum .ci/requirements-dev.lock .ci/requirements-lowest.lock >.ci/tested-locks

soak-rabbitmq-4: PROCESSES := 2
soak-rabbitmq-4: PROGRESS = $(call progress_of,rabbitmq-4)
soak-rabbitmq-4: $(DEV)
	ESB_TEST_FORK=0 .ci/rabbitmq-4 $(PYTEST) $(SPREAD) -m rabbitmq $(or $(OF),tests)

wheel: $(DEV)
	$(PY) -m build --no-isolation --wheel --outdir dist . --quiet

# Everything that an installation without a network needs: docs/tasks/install-offline.md.
# pip would choose wheels for the glibc of this machine, and does not derive older platforms from manylinux_2_28.
wheelhouse: LOCK := .ci/requirements-extras.lock
wheelhouse: PLATFORMS = $(patsubst %,manylinux%_$(shell uname -m),$(addprefix _2_,$(shell seq 28 -1 5)) 2014)
wheelhouse: $(RUN)
	rm -rf dist/wheelhouse
	$(PY) -m pip download --disable-pip-version-check --only-binary :all: $(PLATFORMS:%=--platform %) --require-hashes -r $(LOCK) -d dist/wheelhouse
	$(PY) -m pip wheel --disable-pip-version-check --no-deps --no-build-isolation -w dist/wheelhouse .
	cp $(LOCK) dist/wheelhouse/requirements.lock
	tar -c --exclude deploy/secrets README.md CHANGELOG.md SECURITY.md LICENSE docker-compose.yml examples/demo/targets.py deploy docs | tar -x -C dist/wheelhouse

# A CycloneDX list of what the image and the wheelhouse install, or of another installation: OF=/opt/esb.
sbom: TO := dist/esb.cdx.json
sbom: $(DEV)
	$(if $(OF),,rm -rf .build/sbom && .ci/venv .build/sbom .ci/requirements-extras.lock)
	mkdir -p $(dir $(TO))
	$(VENV)/bin/cyclonedx-py environment --no-validate --output-reproducible --pyproject pyproject.toml \
		-o $(TO) $(or $(OF),.build/sbom)

# Takes the newest versions that pyproject.toml allows. It is a step of each release.
lock: $(DEV)
	.ci/lock --upgrade

$(RUN): pyproject.toml .ci/requirements.lock
	@echo "Installing esb into $(VENV). This takes about a minute."
	@.ci/venv $(VENV) .ci/requirements.lock
	@touch $@

$(DEV): pyproject.toml $(DEV_LOCK)
	@echo "Installing esb and the tools for its development into $(VENV)."
	@.ci/venv $(VENV) $(DEV_LOCK)
	@touch $(RUN) $@

# mypy sees the folder `plugins` under the name it is installed by.
$(TYPES):
	mkdir -p $(dir $@)
	ln -sfn ../../plugins $@

clean:
	rm -rf .venv .build build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
