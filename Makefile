# One word a job, the same at home and in CI. `make demo` and `make test` do everything from a bare clone.
VENV    := .venv
PY      := $(VENV)/bin/python
RUN     := $(VENV)/.run
DEV     := $(VENV)/.dev
TYPES   := .build/types/esb_plugins
PYTEST  := $(PY) -m pytest
SPREAD  := -q -n 3 --dist loadfile --no-loadscope-reorder

.PHONY: demo demo-rabbit test test-debian test-rabbitmq-4 test-bytecode servers check fix bench docs soak wheel wheelhouse lock clean

demo: $(RUN)
	$(PY) examples/demo/demo.py $(if $(KEEP),--keep)

demo-rabbit: $(RUN)
	.ci/packages rabbitmq-server
	$(PY) examples/demo/demo.py --rabbit $(if $(KEEP),--keep)

test: servers
	$(MAKE) --no-print-directory test-debian
	$(MAKE) --no-print-directory test-rabbitmq-4

servers:
	.ci/packages chromium curl strace openssl socat postgresql mariadb-server unixodbc libsqliteodbc rabbitmq-server \
		openssh-server vsftpd dovecot-imapd prometheus
	@# Installing syslog-ng would remove rsyslog. Without syslog-ng the tests of deploy/logs are skipped.
	[ -e /usr/sbin/rsyslogd ] || .ci/packages syslog-ng-core syslog-ng-mod-http

# Where Python may not write bytecode, each process of pytest would compile all tests again.
test-bytecode: $(DEV)
	said=$$(PYTHONDONTWRITEBYTECODE= $(PYTEST) --collect-only -qq -p no:cacheprovider) || { echo "$$said"; exit 1; }

test-debian: $(DEV)
	$(PYTEST) $(SPREAD)

# The long crash tests run on RabbitMQ 4 in `make soak`. tests/broker comes last: it leaves hundreds of queues.
test-rabbitmq-4: $(DEV)
	.ci/rabbitmq-4 $(PYTEST) $(SPREAD) -m rabbitmq tests/plugins/adapters/amqp/test_amqp_crash.py tests/plugins tests/cluster

check: $(DEV) $(TYPES)
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check .
	MYPYPATH=.build/types $(VENV)/bin/mypy
	$(PYTEST) -q --durations=0 -p no:cacheprovider tests/repository/test_layers.py

fix: $(DEV)
	$(VENV)/bin/ruff check --fix .
	$(VENV)/bin/ruff format .

bench: $(DEV)
	.ci/packages nginx-light rabbitmq-server openssl socat postgresql mariadb-server openssh-server vsftpd dovecot-imapd
	$(PY) benchmarks/expressions.py
	$(PY) benchmarks/onebox.py
	$(PY) benchmarks/page.py
	$(PY) benchmarks/search.py
	$(PY) benchmarks/tested.py
	$(PY) benchmarks/workers.py
	$(PY) benchmarks/cluster.py
	$(PY) benchmarks/amqp.py
	$(PY) benchmarks/adapters.py
	$(PY) benchmarks/change.py
	$(PY) benchmarks/reloads.py
	$(PY) benchmarks/decisions.py
	$(PY) benchmarks/rounds.py
	$(PY) benchmarks/steps.py

docs: $(DEV)
	$(PY) -m esb.config.tools.reference docs/reference/configuration.md
	$(PY) -m esb.cli.reference docs/reference/commands.md
	PYTHONPATH=tests $(PY) -m support.adapter_overview
	$(PY) -m esb.config.tools.plugin_reference docs/reference/plugins/plugin-interface.md

soak: $(DEV)
	.ci/packages strace openssl rabbitmq-server
	$(PYTEST) -q -m soak --timeout=0 -o addopts=
	.ci/rabbitmq-4 $(PYTEST) -q -m rabbitmq

wheel: $(DEV)
	$(PY) -m build --no-isolation --wheel --outdir dist . --quiet

# Everything that an installation without a network needs: docs/tasks/install-offline.md.
wheelhouse: $(RUN)
	rm -rf dist/wheelhouse
	$(PY) -m pip download --disable-pip-version-check --only-binary :all: --require-hashes -r .ci/requirements.lock -d dist/wheelhouse
	$(PY) -m pip wheel --disable-pip-version-check --no-deps --no-build-isolation -w dist/wheelhouse .
	cp .ci/requirements.lock dist/wheelhouse/
	tar -c --exclude deploy/secrets README.md CHANGELOG.md LICENSE docker-compose.yml deploy docs | tar -x -C dist/wheelhouse

lock: $(DEV)
	.ci/lock

$(RUN): pyproject.toml .ci/requirements.lock
	.ci/venv $(VENV) .ci/requirements.lock
	@touch $@

$(DEV): pyproject.toml .ci/requirements-dev.lock
	.ci/venv $(VENV) .ci/requirements-dev.lock
	@touch $(RUN) $@

# mypy sees the folder `plugins` under the name it is installed by.
$(TYPES):
	mkdir -p $(dir $@)
	ln -sfn ../../plugins $@

clean:
	rm -rf .venv .build build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
