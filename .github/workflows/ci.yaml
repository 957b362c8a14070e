# Runs .ci/run for each change. For a tag vVERSION, it then publishes what packaging/build makes.
name: ci
on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
permissions:
  contents: read
defaults:
  run: {shell: bash}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests need Debian 12 and root: they mount disk images and make network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/go/go.mod
          cache-dependency-path: |
            tests/go/go.sum
            tests/go/etcd/3.5.16/go.sum
            tests/go/kine/go.sum
            tests/go/porcupine/go.sum
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none, micromamba-binary-path: /usr/local/bin/micromamba}
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      # Keeps the compiled dependencies, for as long as Cargo.lock and the compiler stay the same.
      - uses: Swatinem/rust-cache@v2
      - run: .ci/run

  build:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - name: The tag is the version, and the changelog has it
        run: |
          git config --global --add safe.directory "$PWD"
          version=$(packaging/build --version)
          test "$GITHUB_REF_NAME" = "v$version"
          grep -x "## $version" CHANGELOG.md
      - name: Build
        env:
          # Optional: gpg --armor --export-secret-keys, without a passphrase.
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
        run: |
          printenv SIGNING_KEY >"$RUNNER_TEMP/key"
          packaging/build ${SIGNING_KEY:+--key "$RUNNER_TEMP/key"}
          # A release has no folders.
          tar -C dist -czf dist/apt.tar.gz apt && mv dist/apt/pool/*.deb dist && rm -r dist/apt
          sed -n "/^## ${GITHUB_REF_NAME#v}\$/,/^## /{/^## /!p}" CHANGELOG.md >notes.md
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: |
            dist/*
            notes.md

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v4
        with: {name: release}
      - name: Push the image and the chart to this repository's registry
        env:
          TOKEN: ${{ github.token }}
        run: |
          registry=ghcr.io/${GITHUB_REPOSITORY,,}
          tag=$(basename dist/kvd-etcd-*.tar .tar) && tag=${tag#kvd-etcd-}
          for program in skopeo 'helm registry'; do
            printenv TOKEN | $program login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
          done
          skopeo copy --all "oci-archive:dist/kvd-etcd-$tag.tar" "docker://$registry/etcd:$tag"
          # This copy of the chart pulls that image.
          tar -xzf "dist/kvd-${GITHUB_REF_NAME#v}.tgz"
          sed -i "s#repository: localhost/kvd/etcd#repository: $registry/etcd#" kvd/values.yaml
          helm package kvd
          helm push kvd-*.tgz "oci://$registry/charts"
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --notes-file notes.md dist/*
        env:
          GH_TOKEN: ${{ github.token }}
