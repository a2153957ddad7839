# One image for validators, observers and the `mbi` command; see docker-compose.yml.
#
#   docker build -t mbi-node:0.7.0 .
#
# For production, pin both base images to a digest (python:3.14-slim-trixie@sha256:...).
ARG BASE=python:3.14-slim-trixie
ARG RUST_BASE=rust:1.100-slim-trixie

FROM ${RUST_BASE} AS rust

FROM ${BASE} AS build

RUN apt-get update -qq \
    && apt-get install -y -qq --no-install-recommends g++ libleveldb-dev >/dev/null
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=rust /usr/local/rustup /usr/local/rustup
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup PATH=/tools/bin:/usr/local/cargo/bin:$PATH \
    MATURIN_PEP517_ARGS=--locked PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_PROGRESS_BAR=off
WORKDIR /src

# Every wheel is built with these locked tools and without isolation, so nothing is downloaded without a hash.
COPY requirements-dev.lock ./
RUN python3 -m venv /tools \
    && sed -n '/^setuptools==/,/[^\\]$/p; /^maturin==/,/[^\\]$/p' requirements-dev.lock > tools.lock \
    && pip install --quiet --only-binary :all: --require-hashes --requirement tools.lock

# The official plyvel replaces its fork (ADR 0033). It is compiled here, and so is the Ed25519 binding on arm64.
COPY requirements.lock requirements-plyvel.lock ./
RUN sed '/^plyvel-next==/,/[^\\]$/d; /^setuptools==/,/[^\\]$/d' requirements.lock > image.lock \
    && pip wheel --quiet --no-build-isolation --wheel-dir /wheels --require-hashes \
        --requirement image.lock --requirement requirements-plyvel.lock

COPY native native
RUN pip wheel --quiet --no-build-isolation --wheel-dir /wheels ./native

# The code comes last, so that changing it repeats no download and no compilation.
COPY pyproject.toml setup.py README.md LICENSE ./
COPY ledger ledger
COPY consensus consensus
COPY storage storage
COPY p2p p2p
COPY mbi mbi
COPY node node
COPY clients clients
RUN pip wheel --quiet --no-index --no-deps --no-build-isolation --wheel-dir /wheels . \
    && python3 -m venv --without-pip /opt/mbi \
    && pip --python /opt/mbi/bin/python install --quiet --no-index --no-deps /wheels/*.whl

FROM ${BASE}

RUN apt-get update -qq \
    && apt-get install -y -qq --no-install-recommends libleveldb1d >/dev/null \
    && rm -rf /var/lib/apt/lists/*

# A new volume inherits the owner of its mount point. Create the mount points in advance: one for this node's home, and
# one for each home that the init service can create (mbi localnet init --containers). The names of named members are
# not known here, so their volumes are also mounted in /members.
RUN mkdir -p /var/lib/mbi /network \
    && for number in $(seq 1 50); do \
        mkdir -p "/network/nodes/gov-$number" "/network/nodes/com-$number" "/network/nodes/obs-$number"; \
    done \
    && for number in $(seq 1 100); do mkdir -p "/members/$number"; done \
    && chown -R 10001:10001 /var/lib/mbi /network /members \
    && chmod -R 0700 /var/lib/mbi /network /members

COPY --from=build /opt/mbi /opt/mbi
COPY deploy/run-as-owner /opt/mbi/bin/

# The node writes only to its home, so the root file system can be read-only. PYTHONSAFEPATH keeps Python from importing
# the source code in a mounted working directory instead of the installed packages.
ENV PATH=/opt/mbi/bin:$PATH HOME=/var/lib/mbi \
    PYTHONSAFEPATH=1 PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
WORKDIR /var/lib/mbi
# The user is numeric so that an orchestrator can verify that it is not root. It has no entry in /etc/passwd.
USER 10001:10001

ARG BASE
ARG REVISION=unknown
LABEL org.opencontainers.image.title="mbi-node" \
      org.opencontainers.image.description="Reference node of a permissioned proof-of-authority ledger" \
      org.opencontainers.image.version="0.7.0" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.base.name="${BASE}"

# The peer-to-peer port and the HTTP port.
EXPOSE 26100 26101

# /readyz returns 200 when a transaction that is submitted to this node can become final.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 \
    CMD ["python", "-c", "import http.client as h; c = h.HTTPConnection('127.0.0.1', 26101, timeout=4); c.request('GET', '/readyz'); raise SystemExit(c.getresponse().status != 200)"]

ENTRYPOINT ["mbi"]
CMD ["node", "start", "--home", "/var/lib/mbi"]
