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
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - name: The tag matches the package's version
        if: github.ref_type == 'tag'
        run: |
          version=$(python3 -c 'import runpy; print(runpy.run_path("kafkalite/version.py")["__version__"])')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but the package's version is $version."
            exit 1
          fi

  distributions:
    needs: version
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - name: Make the README's links absolute, for PyPI
        run: |
          repository=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          sed -E -i -e "s@\]\(([^):]+\.(png|svg))\)@]($repository/raw/$GITHUB_SHA/\1)@g" \
            -e "s@\]\(([^):#][^):]*)\)@]($repository/blob/$GITHUB_SHA/\1)@g" README.md
      - run: pipx run build==1.6.1 # the sdist, and from it the wheel
      - run: pipx run twine==7.0.0 check --strict dist/*
      - run: python3 .ci/check-dist dist/*.tar.gz
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        id: upload
        with:
          name: dist
          path: dist/*
          if-no-files-found: error

  platforms:
    needs: distributions
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.14"
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          artifact-ids: ${{ needs.distributions.outputs.artifact }}
          path: dist
      - run: python .ci/check-dist dist/*.whl

  image:
    needs: version
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - run: >-
          docker build -f examples/deploy/Dockerfile --target server -t kafkalite
          --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
      - name: The server becomes ready
        run: |
          docker run --detach --name server -e KAFKALITE_SERVE_INSECURE=true -p 127.0.0.1:9308:9308 kafkalite
          trap 'docker logs server' EXIT
          curl --fail --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1:9308/readyz
      - run: docker save --output image.tar kafkalite
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        id: upload
        with:
          name: image
          path: image.tar
          if-no-files-found: error

  docs:
    needs: version
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.14"
      - run: python -m pip install ".[docs]"
        env:
          PIP_CONSTRAINT: .ci/constraints.txt
          PIP_BUILD_CONSTRAINT: .ci/constraints.txt
      - run: zensical build --strict --clean
      - uses: actions/upload-pages-artifact@7b1f4a764d45c48632c6b24a0339c27f5614fb0b # v4.0.0
        with:
          path: build/site

  # The other two publishing jobs need this one, so nothing is published unless every build has passed.
  publish-package:
    if: github.event_name == 'push'
    needs: [distributions, platforms, image, docs]
    runs-on: ubuntu-latest
    timeout-minutes: 20
    environment: pypi
    permissions:
      id-token: write # trusted publishing
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          # Any job can upload or replace an artifact with a given name, but not one with a given id.
          artifact-ids: ${{ needs.distributions.outputs.artifact }}
          path: dist
      - name: Both distributions are present # the download only warns of a missing artifact
        run: ls dist/*.tar.gz dist/*-py3-none-any.whl
      - uses: pypa/gh-action-pypi-publish@dc37677b2e1c63e2034f94d8a5b11f265b73ba33 # v1.14.2

  publish-image:
    needs: [image, publish-package]
    runs-on: ubuntu-latest
    timeout-minutes: 20
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          artifact-ids: ${{ needs.image.outputs.artifact }}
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
      - uses: actions/deploy-pages@d6db90164ac5ed86f2b6aed7e0febac5b3c0c03e # v4.0.5
