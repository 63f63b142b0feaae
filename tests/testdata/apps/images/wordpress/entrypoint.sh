#!/bin/bash
# WordPress is copied into the document root, unless it is already there.
set -e
if [[ $1 == apache2* && ! -e index.php ]]; then
    tar -c --owner=www-data --group=www-data -C /usr/src/wordpress . | tar -x
fi
rm -f /run/apache2.pid
exec "$@"
