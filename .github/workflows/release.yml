# A tag such as v0.1.0 builds, tests and publishes a release. A manual run only builds and tests.
# CONTRIBUTING.md lists what has to be set up first.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
      - name: The tag matches the package's version
        if: github.ref_type == 'tag'
        run: |
          version=$(python3 -c 'import runpy; print(runpy.run_path("kafkalite/version.py")["__version__"])')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but the package's version is $version."
            exit 1
          fi

  sdist:
    needs: version
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
      - name: Make the README's links absolute, for PyPI
        run: |
          repository=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          sed -E -i -e "s@\]\(([^):]+\.(png|svg))\)@]($repository/raw/$GITHUB_SHA/\1)@g" \
            -e "s@\]\(([^):#][^):]*)\)@]($repository/blob/$GITHUB_SHA/\1)@g" README.md
      - run: pipx run build --sdist
      - run: pipx run twine check --strict dist/*
      - run: python3 .ci/check-dist dist/*.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: dist-source
          path: dist/*.tar.gz
          if-no-files-found: error

  wheels:
    needs: sdist
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13" # the wheels are built with 3.11, so this also tests the limited API
      - uses: actions/download-artifact@v7
        with:
          name: dist-source
          path: sdist
      - run: pipx run cibuildwheel --output-dir dist sdist/*.tar.gz
      - name: Test the wheels
        # This runner cannot install the wheel for musl. cibuildwheel has opened a store with it.
        run: |
          for wheel in dist/*.whl; do
            [[ $wheel == *musllinux* ]] || python .ci/check-dist "$wheel"
          done
      - uses: actions/upload-artifact@v6
        with:
          name: dist-${{ matrix.os }}
          path: dist/*.whl
          if-no-files-found: error

  image:
    needs: version
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
      - run: >-
          docker build -f examples/deploy/Dockerfile --target server -t kafkalite
          --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
      - name: The server becomes ready
        run: |
          docker run --detach --name server -e KAFKALITE_SERVE_INSECURE=true -p 127.0.0.1:9308:9308 kafkalite
          trap 'docker logs server' EXIT
          curl --fail --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1:9308/readyz
      - run: docker save --output image.tar kafkalite
      - uses: actions/upload-artifact@v6
        with:
          name: image
          path: image.tar
          if-no-files-found: error

  docs:
    needs: version
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: python -m pip install ".[docs]"
      - run: zensical build --strict --clean
      - uses: actions/upload-pages-artifact@v4
        with:
          path: build/site

  # The other two publishing jobs need this one, so nothing is published unless every build has passed.
  publish-package:
    if: github.event_name == 'push'
    needs: [sdist, wheels, image, docs]
    runs-on: ubuntu-latest
    timeout-minutes: 20
    environment: pypi
    permissions:
      id-token: write # trusted publishing
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1

  publish-image:
    needs: publish-package
    runs-on: ubuntu-latest
    timeout-minutes: 20
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: image
      - env:
          TOKEN: ${{ github.token }}
        run: |
          name=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker load --input image.tar
          docker tag kafkalite "$name"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          docker push "$name"

  publish-docs:
    needs: publish-package
    runs-on: ubuntu-latest
    timeout-minutes: 20
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v4
