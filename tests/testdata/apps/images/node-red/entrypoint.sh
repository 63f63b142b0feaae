#!/bin/sh
exec node /usr/local/lib/node_modules/node-red/red.js --userDir /data "${FLOWS:-flows.json}" "$@"
