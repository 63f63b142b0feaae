#!/bin/sh
# Unpack the HAProxy of a Debian release into a directory, with the libraries that it needs, and write
# DIRECTORY/bin/haproxy to run it. The system's packages and apt sources are not changed, and root is not needed.
#
# Usage: scripts/fetch_haproxy.sh SUITE DIRECTORY
set -eu
[ $# = 2 ] || { echo "usage: $0 SUITE DIRECTORY, such as: $0 trixie /tmp/haproxy-trixie" >&2; exit 2; }
suite=$1
mkdir -p "$2"
top=$(realpath "$2")
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

mkdir -p "$top/apt/lists/partial" "$top/apt/archives/partial" "$top/apt/sources.list.d" "$top/root" "$top/bin"
echo "deb [signed-by=$keyring] ${DEBIAN_MIRROR:-http://deb.debian.org/debian} $suite main" > "$top/apt/sources.list"
: > "$top/apt/status"  # nothing counts as installed, so every library is downloaded
private_apt() {
    apt-get -qq -o Dir::State="$top/apt" -o Dir::State::status="$top/apt/status" -o Dir::Cache="$top/apt" \
        -o Dir::Etc::SourceList="$top/apt/sources.list" -o Dir::Etc::SourceParts="$top/apt/sources.list.d" \
        -o APT::Sandbox::User="$(id -un)" -o Acquire::Languages=none "$@"
}
private_apt update
private_apt install --yes --download-only --no-install-recommends haproxy
for package in "$top"/apt/archives/*.deb; do
    dpkg-deb --extract "$package" "$top/root"
done
rm -r "$top/apt"

# The release's own loader, because its C library may be newer than the system's.
loader=$(find "$top/root" -type f -name 'ld-linux*.so.*' | head -n 1)
libraries=$(dirname "$loader")
cat > "$top/bin/haproxy" <<END
#!/bin/sh
export OPENSSL_MODULES="$libraries/ossl-modules"
exec "$loader" --library-path "$libraries:$top/root/usr/lib" "$top/root/usr/sbin/haproxy" "\$@"
END
chmod +x "$top/bin/haproxy"
"$top/bin/haproxy" -v
