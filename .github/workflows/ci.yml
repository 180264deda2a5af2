name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [gate, manual, deployed, systems, rest]
    # .ci/run installs Debian 12's packages. The tests mount loop devices and make network namespaces.
    container:
      image: python:3.11-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # some tests run nodes of earlier releases
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Ubuntu 24.04 denies user namespaces to ordinary users, and some tests need them (actions/runner-images#10443). The
      # privileged container shares this setting with the runner.
      - name: Allow user namespaces
        run: |
          setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          [ ! -e "$setting" ] || echo 0 > "$setting"
      - run: .ci/run --long ${{ matrix.part }}
