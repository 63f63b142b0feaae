# Another version of the imitation of the official PostgreSQL image. The context has conda-forge's programs.

# The cluster's image already has the packages that the example's Dockerfile installs, which saves minutes.
FROM postgres-cluster:17
ARG MAJOR VERSION
COPY . /opt/postgresql
RUN rm /usr/local/bin/patroni /usr/local/bin/patronictl \
    && echo "unix_socket_directories = '/var/run/postgresql'" >> /opt/postgresql/share/postgresql.conf.sample
ENV PG_MAJOR=$MAJOR PG_VERSION=$VERSION PGHOST=/var/run/postgresql \
    PATH=/usr/local/bin:/usr/sbin:/opt/postgresql/bin:/usr/bin
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["postgres"]
