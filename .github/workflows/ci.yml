# Every change gets the quick run. All stages and the advisories of dependencies are nightly,
# because a new advisory should not fail an unrelated change.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # .ci/run installs Debian packages as root. The nightly run also mounts file systems and starts a
    # Docker engine, which cannot keep its images on the container's own overlay file system.
    container:
      image: rust:1.100-trixie
      options: --privileged --init --shm-size 1g --volume /var/lib/docker
    env:
      FULL: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - if: env.FULL == 'true'
        uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - if: env.FULL == 'true'
        uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - if: env.FULL == 'false'
        run: .ci/run
      - if: env.FULL == 'true'
        run: cargo install --locked cargo-deny@0.19.0 && .ci/run --release

  advisories:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
