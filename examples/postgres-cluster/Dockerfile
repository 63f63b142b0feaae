# POSTGRES_IMAGE may be any Debian-based image that builds on the official one, such as PostGIS or pgvector.
ARG POSTGRES_IMAGE=postgres:17

FROM quay.io/coreos/etcd:v3.5.30 AS etcd

FROM ${POSTGRES_IMAGE}
COPY --from=etcd /usr/local/bin/etcd /usr/local/bin/etcdctl /usr/local/bin/
COPY requirements.txt /opt/cluster/
RUN apt-get update \
    && apt-get install --yes --no-install-recommends python3-venv \
    && rm -rf /var/lib/apt/lists/* \
    && python3 -m venv /opt/cluster \
    && /opt/cluster/bin/pip install --no-cache-dir --no-deps --requirement /opt/cluster/requirements.txt \
    && ln -s /opt/cluster/bin/patroni /opt/cluster/bin/patronictl /usr/local/bin/
COPY member/*.py /opt/cluster/member/
RUN chmod -R a+rX /opt/cluster/member

ENV PGDATA=/var/lib/postgresql/data/pgdata \
    PATRONICTL_CONFIG_FILE=/var/run/postgresql/patroni.yaml \
    PYTHONPATH=/opt/cluster
ENTRYPOINT ["/opt/cluster/bin/python", "-m", "member"]
CMD ["postgres"]
