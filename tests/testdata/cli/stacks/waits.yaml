x-swarmpy: {runtime: process}
services:
  web:
    command: serve
    restart: unless-stopped
    stdin_open: true
    depends_on: {db: {condition: service_healthy}}
    deploy: {update_config: {monitor: 1ms}}
  db:
    command: store
    deploy: {update_config: {monitor: 1ms}}
