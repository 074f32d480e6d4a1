# Builds the files of a release on Linux, tests each system's program on that system, and attaches those that have passed
# to a draft release. Only Linux must pass. The release key stays offline, so `nuthatch release sign` is not a part of this.
# This workflow has passed actionlint, but has never run.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.95.0

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - system: linux
            platforms: x86_64 aarch64
            targets: x86_64-unknown-linux-musl aarch64-unknown-linux-musl
          - { system: windows, platforms: windows, targets: x86_64-pc-windows-gnu }
          - { system: macos, platforms: macos, targets: aarch64-apple-darwin }
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - name: Install the toolchains
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends gcc-mingw-w64-x86-64-win32 msitools osslsigncode qemu-user-static wixl
          pip install cargo-zigbuild==0.24.1 ziglang==0.17.1
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
          rustup target add ${{ matrix.targets }}
      - name: Check that the tag names the program's version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid -p node | sed 's/.*[#@]//')"
      - name: Provide the Windows certificate, if the repository has one
        if: matrix.system == 'windows'
        env:
          CERTIFICATE: ${{ secrets.WINDOWS_CERTIFICATE }}
          PASSWORD: ${{ secrets.WINDOWS_CERTIFICATE_PASSWORD }}
          TIMESTAMP_URL: ${{ vars.WINDOWS_TIMESTAMP_URL }}
        run: |
          [[ -n $CERTIFICATE ]] || exit 0
          umask 077
          base64 --decode <<<"$CERTIFICATE" >"$RUNNER_TEMP/certificate.pfx"
          printf %s "$PASSWORD" >"$RUNNER_TEMP/password"
          {
            echo "WINDOWS_CERTIFICATE_FILE=$RUNNER_TEMP/certificate.pfx"
            [[ -z $PASSWORD ]] || echo "WINDOWS_CERTIFICATE_PASSWORD_FILE=$RUNNER_TEMP/password"
            echo "WINDOWS_TIMESTAMP_URL=$TIMESTAMP_URL"
          } >>"$GITHUB_ENV"
      - run: deploy/release dist ${{ matrix.platforms }}
        env:
          WINDOWS_SIGN_COMMAND: ${{ vars.WINDOWS_SIGN_COMMAND }}
          WINDOWS_SIGN_SECRET: ${{ matrix.system == 'windows' && secrets.WINDOWS_SIGN_SECRET || '' }}
      - name: Build the images
        if: matrix.system == 'linux'
        run: |
          for machine in x86_64 aarch64; do
            ENGINE=docker deploy/container/build dist/nuthatch-*-linux-"$machine"
            docker save localhost/nuthatch | gzip >"dist/nuthatch-image_${GITHUB_REF_NAME#v}_$machine.tar.gz"
          done
          cp deploy/install.sh dist
      - uses: actions/upload-artifact@v5
        with:
          name: built-${{ matrix.system }}
          path: dist
          if-no-files-found: error
          overwrite: true

  self-test:
    needs: build
    # The test of a system whose build has failed finds no artifact, and fails alone.
    if: ${{ !cancelled() }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { system: linux, runner: ubuntu-24.04, program: linux-x86_64 }
          - { system: windows, runner: windows-2025, program: windows-x86_64.exe }
          - { system: macos, runner: macos-15, program: macos-aarch64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v6
        with:
          name: built-${{ matrix.system }}
          path: dist
      - name: Run the self-test
        run: |
          chmod +x dist/*
          .github/self-test dist/nuthatch-*-${{ matrix.program }}
      - name: Install and remove the MSI
        if: runner.os == 'Windows'
        shell: pwsh
        run: |
          $package = (Get-Item dist/*.msi).FullName
          foreach ($action in '/i', '/x') {
            $code = (Start-Process msiexec -ArgumentList $action, $package, '/qn' -Wait -PassThru).ExitCode
            if ($code -ne 0) { throw "msiexec $action failed with $code" }
            $isInstalled = Test-Path "$env:ProgramFiles\Nuthatch\nuthatch.exe"
            if ($isInstalled -ne ($action -eq '/i')) { throw "msiexec $action had no effect" }
          }
      - uses: actions/upload-artifact@v5
        with:
          name: tested-${{ matrix.system }}
          path: dist
          overwrite: true

  attach:
    needs: self-test
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          pattern: tested-*
          merge-multiple: true
          path: dist
      - name: Require the files for Linux
        run: ls dist/nuthatch-*-linux-x86_64
      - name: Attach the files with their checksums
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          (cd dist && sha256sum -- * >"$RUNNER_TEMP/SHA256SUMS")
          gh release view "$GITHUB_REF_NAME" ||
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md."
          gh release upload --clobber "$GITHUB_REF_NAME" dist/* "$RUNNER_TEMP/SHA256SUMS"

  # In the repository's settings, set the source of Pages to GitHub Actions, and let tags deploy to github-pages.
  manual:
    needs: attach
    if: ${{ !cancelled() && needs.attach.result == 'success' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.publish.outputs.page_url }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install mdBook
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
          cargo install --locked mdbook@0.5.2
      - id: pages
        uses: actions/configure-pages@v5
      - run: .ci/book
        env:
          SITE_PATH: ${{ steps.pages.outputs.base_path }}/
      # Pages refuses a run that has two artifacts of one name.
      - uses: actions/upload-pages-artifact@v4
        with:
          name: manual-${{ github.run_attempt }}
          path: target/book/site
      - id: publish
        uses: actions/deploy-pages@v4
        with:
          artifact_name: manual-${{ github.run_attempt }}
