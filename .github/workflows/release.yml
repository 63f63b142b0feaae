# Builds the wheel and each architecture's archive for a tag such as v0.5.0, and attaches them to a draft release.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  wheel:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag is the package's version
        run: |
          version=$(python3 -c 'import swarmpy; print(swarmpy.__version__)')
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "the package's version is $version: tag v$version"; exit 1; }
      - run: make dev
      - name: Check that the archives' pins are current
        run: .venv/bin/python -m pytest -q tests/unit/swarmpy/provision/test_assembly.py
      - name: Build the wheel, which is for every platform
        run: |
          .venv/bin/pip wheel --no-deps --wheel-dir dist .
          unzip -l dist/*.whl swarmpy/dashboard/static/vendor/xterm.mjs
      - uses: actions/upload-artifact@v4
        with:
          name: wheel
          path: dist/*.whl
          if-no-files-found: error

  archive:
    needs: wheel
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container:
      # The compiled load balancer needs the builder's glibc. This image has 2.34, like the oldest supported servers.
      image: almalinux:9
      options: --init  # the archive's tests leave orphans to reap
    timeout-minutes: 45
    steps:
      - run: dnf install --assumeyes binutils diffutils findutils gcc git-core gzip make npm python3.12 tar util-linux
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build as an ordinary user, since a container's root lacks the capabilities that a node expects of root
        run: |
          useradd --create-home builder
          chown -R builder: .
          runuser -u builder -- make archive PYTHON=python3.12
      - uses: actions/upload-artifact@v4
        with:
          name: archive-${{ matrix.runner }}
          path: dist/*.tar.gz*
          if-no-files-found: error

  publish:
    needs: archive
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Attach the files to the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 ||
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md."
          gh release upload "$GITHUB_REF_NAME" dist/* --clobber
