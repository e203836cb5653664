# A storage node, or a public gateway with Caddy. See docs/guides/install.md, "Containers".
ARG BASE=python:3.14-slim

FROM ${BASE} AS system
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates caddy tini \
    && rm -rf /var/lib/apt/lists/*

FROM system AS build
# fastcdc has no wheel, and is slow unless it is compiled.
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev
WORKDIR /source
COPY requirements/build.txt requirements/runtime.txt ./
RUN python3 -m venv /opt/dds \
    && /opt/dds/bin/pip install --no-cache-dir --no-deps --require-hashes -r build.txt -r runtime.txt
COPY LICENSE README.md pyproject.toml setup.py ./
COPY src/dds src/dds
RUN /opt/dds/bin/pip install --no-cache-dir --no-deps --no-build-isolation .

FROM system
COPY --from=build /opt/dds /opt/dds
COPY release/entrypoint /usr/local/bin/entrypoint
RUN chmod 755 /usr/local/bin/entrypoint \
    && useradd --uid 1000 --user-group --home-dir /data dds \
    && install -d -o dds -g dds -m 700 /data
ENV PATH=/opt/dds/bin:/usr/local/bin:/usr/bin:/bin HOME=/data DDS_HOME=/data/home DDS_CONTAINER=1
USER 1000:1000
WORKDIR /data
VOLUME /data
EXPOSE 80 443 4001 4001/udp
ENTRYPOINT ["tini", "-s", "--", "entrypoint"]
CMD ["dds", "--help"]
