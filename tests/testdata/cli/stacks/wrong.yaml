services:
  web:
    user: web
    comand: sleep 1
    restart: always
    deploy:
      mode: everywhere
      replicas: -1
      resources:
        limits:
          memory: much
  db:
    image: postgres
    cgroup_parent: a
    depends_on: [cache]
    healthcheck: {interval: 5s}
volumes: {data: {}}
