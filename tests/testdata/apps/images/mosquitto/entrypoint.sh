#!/bin/sh
chown -R mosquitto: /mosquitto  # a read-only mount is no reason to stop
exec "$@"
