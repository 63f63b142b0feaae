#!/usr/bin/env bash
# make_venv.sh PYTHON DIRECTORY: create a virtual environment with pip in it.
#
# Debian and Ubuntu ship Python without ensurepip. There, pip's wheel comes from the package that python3-venv would
# install. apt only downloads it, into a temporary directory, so this needs no root and changes nothing on the system.
set -euo pipefail
python=$1 venv=$2

if "$python" -c 'import ensurepip' 2>/dev/null; then
    exec "$python" -m venv "$venv"
fi

trap 'echo "make: $python has no ensurepip, and downloading pip failed: install the package python3-venv" >&2' ERR
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
mkdir -p "$scratch/lists/partial"
chmod 755 "$scratch"  # root's apt downloads as the user _apt
apt=(apt-get -qq -o "Dir::State::Lists=$scratch/lists" -o "Dir::Cache=$scratch")

echo "$python has no ensurepip: downloading the package python3-pip-whl ..."
"${apt[@]}" update
(cd "$scratch/lists/partial" && "${apt[@]}" download python3-pip-whl)
dpkg-deb --extract "$scratch"/lists/partial/python3-pip-whl_*.deb "$scratch"
wheel=$(echo "$scratch"/usr/share/python-wheels/pip-*.whl)
"$python" -m venv --without-pip "$venv"
"$venv/bin/python" "$wheel/pip" install --quiet --no-index "$wheel"
