# Imitations of the official images that examples/postgres-cluster and examples/notes build on. See __init__.py.

FROM scratch AS debian
ADD debian.tar /
# The examples' builds reach their package indexes as this machine does.
COPY ca-certificates.crt /etc/ssl/machine.crt
ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/usr/lib/postgresql/17/bin LANG=C.UTF-8 PIP_CERT=/etc/ssl/machine.crt

FROM debian AS postgres
COPY docker-entrypoint.sh docker-ensure-initdb.sh /usr/local/bin/
RUN install -d -o postgres -g postgres -m 1777 /var/lib/postgresql/data /var/run/postgresql
ENV PG_MAJOR=17 PG_VERSION=17.0 PGDATA=/var/lib/postgresql/data
VOLUME /var/lib/postgresql/data
EXPOSE 5432
STOPSIGNAL SIGINT
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["postgres"]

FROM debian AS python
RUN apt-get update && apt-get install --yes --no-install-recommends python3-venv && rm -rf /var/lib/apt/lists/* \
    && python3 -m venv /usr/local

# Debian unstable has a later etcd, which also runs on Debian 13.
FROM debian AS etcd-packages
RUN sed -i s/trixie/sid/ /etc/apt/sources.list \
    && apt-get update && apt-get download etcd-server etcd-client \
    && for package in *.deb; do dpkg-deb --extract $package /etcd; done

FROM scratch AS etcd
COPY --from=etcd-packages /etcd/usr/bin/ /usr/local/bin/
