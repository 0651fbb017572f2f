# Builds, tests and packages each change, and rolls the branch main out to Kubernetes. Copy it to .github/workflows/.
# The environment `production` needs the variables IMAGE (REGISTRY/PATH), REGISTRY_USER and NAMESPACE, and the
# secrets REGISTRY_PASSWORD and KUBECONFIG (the content of the file).
name: duramen
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
# One run at a time for each branch, so that rollouts do not overlap.
concurrency: ${{ github.workflow }}-${{ github.ref }}
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install
      - run: cargo test --locked
      - run: deploy/release
      - name: Build the image
        run: |
          docker build -t duramen -f deploy/container/Containerfile target/dist
          docker save -o target/dist/image.tar duramen
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: |
            target/dist/image.tar
            target/dist/*.tar.gz
            target/dist/*.deb
            target/dist/SHA256SUMS
  roll-out:
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    environment: production
    env:
      IMAGE: ${{ vars.IMAGE }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          name: dist
      # Runs can start out of order, and an old one can be repeated.
      - name: Check that this is the newest commit
        run: |
          newest=$(git ls-remote --exit-code origin "$GITHUB_REF")
          if [[ $newest != "$GITHUB_SHA"* ]]; then
            echo "::error::$GITHUB_REF has a newer commit, so this one is not rolled out; to go back, push a revert"
            exit 1
          fi
      - name: Push the image
        env:
          LOGIN: ${{ vars.REGISTRY_USER }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          printenv PASSWORD | docker login "${IMAGE%%/*}" --username "$LOGIN" --password-stdin
          docker load -i image.tar
          docker tag duramen "$IMAGE:$GITHUB_SHA"
          docker push "$IMAGE:$GITHUB_SHA"
      - name: Roll out
        env:
          NAMESPACE: ${{ vars.NAMESPACE }}
          KUBECONFIG: ${{ runner.temp }}/kubeconfig
          KUBECONFIG_CONTENT: ${{ secrets.KUBECONFIG }}
        run: |
          (umask 077 && printenv KUBECONFIG_CONTENT >"$KUBECONFIG")
          deploy/ci/rollout "$NAMESPACE" "$IMAGE" "$GITHUB_SHA"
