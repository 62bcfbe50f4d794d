# esb with all extras: no root, no build tools, nothing written but /bus/var and the folders of the configuration.
FROM python:3.15-slim AS build
WORKDIR /src
RUN python -m venv /opt/esb
COPY .ci/requirements-extras.lock .ci/requirements-extras.lock
RUN /opt/esb/bin/pip install --no-cache-dir --disable-pip-version-check --require-hashes -r .ci/requirements-extras.lock
COPY pyproject.toml README.md LICENSE ./
COPY esb esb
COPY plugins plugins
COPY docs docs
COPY examples/templates examples/templates
RUN /opt/esb/bin/pip wheel --no-cache-dir --disable-pip-version-check --no-deps --no-build-isolation --wheel-dir /wheels .
RUN /opt/esb/bin/pip install --no-cache-dir --disable-pip-version-check --no-deps --no-index /wheels/esb-*.whl
RUN /opt/esb/bin/pip uninstall --yes setuptools pip
RUN /opt/esb/bin/esb --version

FROM python:3.15-slim
# The wheel of pyodbc needs the driver manager, and the OpenPGP steps need gpg. Every other library is in the wheels.
RUN apt-get update && apt-get install --yes --no-install-recommends gpg gpg-agent tini unixodbc && rm -rf /var/lib/apt/lists/*
RUN useradd --no-create-home --home-dir /bus --uid 10001 --user-group esb
RUN install -d -o esb -g esb -m 0700 /bus/var
COPY --from=build /opt/esb /opt/esb
ENV PATH=/opt/esb/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
WORKDIR /bus
USER 10001:10001
VOLUME /bus/var
EXPOSE 8080
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=20s CMD ["esb", "status", "--running", "-f", "/bus/routes.toml"]
# As process 1, Python would leave the ended helpers of gpg as zombies, and a program without a handler would ignore SIGTERM.
# With -s, tini also works under `docker run --init`.
ENTRYPOINT ["tini", "-s", "--"]
CMD ["esb", "run", "-f", "/bus/routes.toml"]
