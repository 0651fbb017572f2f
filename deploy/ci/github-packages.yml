# Builds the packages for pip, npm and Maven, for Linux and macOS on x86-64 and arm64, and tests those for pip and npm
# on each. It publishes nothing: the artifact `packages` has the files. Copy it to .github/workflows/.
name: packages
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  program:
    strategy:
      matrix:
        include:
          - { platform: linux-x86_64, runner: ubuntu-24.04 }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm }
          - { platform: macos-x86_64, runner: macos-15-intel }
          - { platform: macos-arm64, runner: macos-15 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: "17" }
      - if: runner.os == 'Linux'
        run: deploy/release
      - if: runner.os == 'macOS'
        env:
          # The version in the wheel's tag.
          MACOSX_DEPLOYMENT_TARGET: "11.0"
        run: |
          DURAMEN_COMMIT=${GITHUB_SHA:0:12} cargo build --profile static --locked -p duramen --bin duramen
          mkdir -p target/dist
          cp target/static/duramen target/dist
      - uses: actions/upload-artifact@v4
        with:
          name: program-${{ matrix.platform }}
          path: target/dist/duramen
          if-no-files-found: error
  packages:
    needs: program
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: "17" }
      - uses: actions/download-artifact@v5
        with:
          pattern: program-*
          path: target/programs
      - env:
          SKIPS_FAIL: "1"
        run: |
          programs=()
          for platform in {linux,macos}-{x86_64,arm64}; do
            programs+=("$platform=target/programs/program-$platform/duramen")
          done
          deploy/packages/all target/packages "${programs[@]}"
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
  test:
    needs: packages
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          name: packages
          path: target/packages
      - uses: actions/setup-python@v6
        with: { python-version: "3.13" }
      - uses: actions/setup-node@v5
        with: { node-version: "22" }
      - name: Python
        working-directory: tests/external/packages/python
        run: |
          pip install -r requirements.txt
          pip install --no-index --find-links "$GITHUB_WORKSPACE/target/packages" duramen-bin
          pytest test_cluster.py test_runner.py
      - name: JavaScript
        working-directory: tests/external/packages/javascript
        run: |
          npm ci
          npm install --no-save "$GITHUB_WORKSPACE"/target/packages/duramen-[0-9]*.tgz
          npx vitest run cluster runner
