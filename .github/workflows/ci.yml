name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    # A hunt after a change of many files runs nearly all mutants.
    timeout-minutes: ${{ matrix.part == 'hunt' && 300 || 90 }}
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(github.event_name == 'schedule' && '["hunt"]' || '["gate", "studies", "seeds", "manual", "deployed", "systems", "rest"]') }}
    # .ci/run installs Debian 12's packages. The tests mount loop devices and make network namespaces.
    container:
      image: python:3.15-bookworm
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
      - if: matrix.part != 'hunt'
        run: .ci/run --long ${{ matrix.part }}
      # Two days, because GitHub may start a scheduled run late, or drop it.
      - if: matrix.part == 'hunt'
        run: .ci/run --long hunt "$(git rev-list --first-parent --max-count 1 --before '2 days ago' HEAD)"

  wheel:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 30
    # The wheel runs compiled wherever the C library is at least as new as that of Debian 12.
    container: python:3.15-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: make wheel
      - name: Try the wheel in a new environment
        working-directory: /tmp
        run: |
          python -m venv trial
          trial/bin/pip install "$GITHUB_WORKSPACE"/dist/ridethrough-*.whl
          trial/bin/ridethrough --version | grep compiled
          trial/bin/ridethrough partition explore --seeds 20
      - uses: actions/upload-artifact@v4
        with:
          name: wheel
          path: dist/*.whl
